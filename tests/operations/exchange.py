"""What scripts/operations and the process of one seed pass to each other, through files in the seed's directory."""

from pathlib import Path
from typing import NamedTuple, TypedDict

from .plans import Options
from .releases import Release

REQUEST_FILE = "request.pickle"
RESULT_FILE = "result.json"
# Contains one directory for each disk, and LOGS.
FILES = "files"
LOGS = "run"


class Request(NamedTuple):
    options: Options
    seed: int
    releases: dict[Path, Release]


class Step(TypedDict):
    """One action. Number 0 is the setup."""

    number: int
    kind: str
    title: str
    figures: str
    findings: list[str]
    # The names of the rows of the manual that have allowed a loss.
    allowed_rows: list[str]


class Result(TypedDict):
    description: str
    planned_actions: int
    steps: list[Step]
    # Simulated, unless the seed ran on the real clock.
    seconds: float
    trace: str
    faults: dict[str, int]
    # The number of lost or resurrected keys that each row of the manual has allowed.
    allowed_losses: dict[str, int]
    # The results of a scene, by the names of their `Measure`.
    measures: dict[str, float]
    # Says why the test itself has failed.
    error: str | None


def empty_result() -> Result:
    return Result(
        description="no result",
        planned_actions=0,
        steps=[],
        seconds=0,
        trace="",
        faults={},
        allowed_losses={},
        measures={},
        error=None,
    )


def has_findings(result: Result) -> bool:
    return any(step["findings"] for step in result["steps"])
