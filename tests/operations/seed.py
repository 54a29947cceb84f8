"""Plays one seed, as the first process of its own namespaces. Its working directory has the request."""

import fcntl
import gc
import json
import os
import pickle
import socket
import struct
import threading
import time
import traceback
from collections import Counter
from contextlib import closing
from pathlib import Path

from . import simulator
from .exchange import (
    FILES,
    LOGS,
    REQUEST_FILE,
    RESULT_FILE,
    Request,
    Result,
    Step,
    empty_result,
    has_findings,
)
from .nodes import Fleet
from .plans import plan
from .runner import Runner
from .verdict import judge

SIOCSIFFLAGS = 0x8914
IFF_UP = 1


def _enable_loopback() -> None:
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))


def _play(request: Request, root: Path, result: Result) -> None:
    """Fills in the result step by step, so that an exception leaves the earlier steps there."""
    scenario = plan(request.options, request.seed)
    result["description"] = f"{scenario.description}; {scenario.features}"
    result["planned_actions"] = len(scenario.actions)
    # On the real clock, an outage depends on the load of the machine. Redis runs only to show what it loses.
    has_limits = not request.options.real_clock and request.releases[request.options.ours].is_redstart
    result["allowed_losses"] = allowed_losses = Counter[str]()
    with closing(Fleet(root / LOGS, request.options.ours, scenario.features, request.releases)) as fleet:
        result["faults"], result["measures"] = fleet.faults, fleet.measures
        with closing(Runner(scenario, fleet)) as runner:
            for number, action in enumerate(runner.actions):
                outcome = runner.play(number, action)
                findings = judge(outcome, scenario.outage_limits if has_limits else {})
                texts = [str(finding) for finding in findings]
                for text in texts:
                    fleet.log(f"FAILED: {text}")
                rows = [row.name for audit in outcome.audits.values() for row in audit.allowed]
                rows += [outcome.damage.name] if outcome.damage else []
                allowed_losses.update(rows)
                step = Step(
                    number=number,
                    kind=action.kind,
                    title=str(action),
                    figures=outcome.figures(),
                    findings=texts,
                    allowed_rows=sorted(set(rows)),
                )
                result["steps"].append(step)
                if outcome.damage or any(finding.is_fatal for finding in findings):
                    break


def main() -> None:
    directory = Path.cwd()
    request: Request = pickle.loads((directory / REQUEST_FILE).read_bytes())
    options, result = request.options, empty_result()

    def record_error(error: BaseException | None) -> None:
        result["error"] = result["error"] or "".join(traceback.format_exception(error))

    threading.excepthook = lambda failure: record_error(failure.exc_value)
    # Collections can close files, so their times must not depend on what the imports have allocated.
    gc.collect()
    gc.freeze()
    if options.real_clock:
        _enable_loopback()
    else:
        simulator.begin()
        for pattern in options.ignore_fsync or ():
            simulator.ignore_fsyncs(pattern)
    started = time.monotonic()
    try:
        _play(request, directory / FILES if options.real_clock else simulator.ROOT, result)
    except Exception as error:  # noqa: BLE001
        record_error(error)
    result["seconds"] = time.monotonic() - started
    if not options.real_clock:
        result["trace"] = simulator.trace()
        if options.keep or options.timeline or options.twice or result["error"] or has_findings(result):
            simulator.export()
    (directory / RESULT_FILE).write_text(json.dumps(result))
    # After an error, a thread may never end.
    os._exit(0)
