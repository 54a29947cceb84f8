"""Plays the same scenes on two builds, and prints one table of what they have cost."""

import copy
import shutil
import statistics
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .exchange import Request, Result
from .measures import Measure
from .options import repeat_command
from .plans import Options
from .releases import Release
from .sandbox import Sandbox
from .scenes import SCENES


def _options_for(options: Options, scene: str, programs: Path) -> Options:
    single = copy.copy(options)
    single.scene, single.ours, single.compare_with = [scene], programs, None
    return single


def _values(results: Sequence[Result], measure: Measure) -> list[float]:
    return [result["measures"][measure.name] for result in results if measure.name in result["measures"]]


def _cell(measure: Measure, new: Sequence[float], old: Sequence[float]) -> str:
    if not new or not old:
        return "not measured"
    old_text, new_text = (f"{value:.{0 if value >= 100 else 2}f}" for value in map(statistics.median, (old, new)))
    return f"{old_text} -> {new_text}{' WORSE' * measure.is_clearly_worse(new, old)}"


def _print_table(rows: Sequence[Sequence[str]]) -> None:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        print("  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip())


def compare(options: Options, sandbox: Sandbox, releases: dict[Path, Release]) -> int:
    """Returns the exit status. A run that fails the usual verdict is a failure only on the build under test."""
    assert options.compare_with
    seeds = range(options.seed, options.seed + options.count)

    def play(request: Request) -> Result:
        run = sandbox.run(request)
        shutil.rmtree(run.directory)
        return run.result

    rows = [["scene", *(measure.title for measure in Measure)]]
    failures, errors = [], []
    for scene in options.scene or SCENES:
        ours, theirs = (_options_for(options, scene, programs) for programs in (options.ours, options.compare_with))
        with ThreadPoolExecutor(options.jobs) as pool:
            results = list(pool.map(play, [Request(build, seed, releases) for build in (ours, theirs) for seed in seeds]))
        new, old = results[: len(seeds)], results[len(seeds) :]
        rows.append([scene, *(_cell(measure, _values(new, measure), _values(old, measure)) for measure in Measure)])
        errors += [f"{scene}: {result['error']}" for result in results if result["error"]]
        for measure in Measure:
            if not _values(new, measure) or not _values(old, measure):
                errors.append(f"{scene}: one build has no result for {measure.title}")
            elif measure.is_clearly_worse(_values(new, measure), _values(old, measure)):
                failures.append(f"{scene}: {measure.title} is clearly worse; see {repeat_command(ours, seeds[0])} --timeline")
        for seed, result in zip(seeds, new, strict=True):
            findings = [finding for step in result["steps"] for finding in step["findings"]]
            failures += [f"{scene}: {finding}; repeat with {repeat_command(ours, seed)}" for finding in findings[:1]]
    print(f"Medians of {len(seeds)} runs: {options.compare_with} -> {options.ours}")
    _print_table(rows)
    for line in [*failures, *errors]:
        print(f"FAILED: {line}")
    return 2 if errors else int(bool(failures))
