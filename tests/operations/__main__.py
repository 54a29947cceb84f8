"""Plays seeded sequences of routine operations and faults under client load, in a deterministic simulator.

A seed fails if a server crashes, does not recover, refuses writes for longer than its settings allow, answers a search
query wrongly or differs from its master, or if a key is lost or comes back and the manual does not
allow that. Exit status: 0 if all seeds passed, 1 if one failed, 2 if the test itself failed or cannot run.
"""

import os
import shutil
import signal
import subprocess
import sys
import textwrap
import threading
import time
from collections import Counter
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from pathlib import Path
from types import FrameType

from . import allowances, comparison, guarantees, releases, simulator, timeline
from .exchange import Request, Result, has_findings
from .options import parse, repeat_command
from .plans import Options
from .sandbox import Run, Sandbox, missing_prerequisite

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
PASSED, FAILED, BROKEN = "passed", "FAILED", "THE TEST ITSELF FAILED"


@dataclass
class Seed:
    number: int
    # Two with --twice.
    runs: list[Run]

    @property
    def result(self) -> Result:
        return self.runs[0].result

    @property
    def errors(self) -> list[str]:
        return [error for run in self.runs if (error := run.result["error"])]

    @property
    def traces(self) -> list[str]:
        """The different traces of the runs."""
        return list(dict.fromkeys(run.result["trace"] for run in self.runs))

    @property
    def status(self) -> str:
        if self.errors:
            return BROKEN
        return FAILED if has_findings(self.result) or len(self.traces) > 1 else PASSED


def report(options: Options, seed: Seed) -> None:
    """Prints the result of a seed, and removes its files unless they are needed."""
    result, is_kept = seed.result, options.keep or seed.status != PASSED
    timelines = [timeline.write(run.directory) for run in seed.runs if is_kept or options.timeline]
    if options.timeline:
        sys.stdout.write(timelines[0].read_text())
    progress = f"{len(result['steps'][1:])} of {result['planned_actions']} actions in {result['seconds']:.0f} s"
    print(f"seed {seed.number} ({result['description']}): {seed.status}, {progress}")
    for step in result["steps"]:
        if step["findings"] or options.verbose:
            print(f"  action {step['number']}: {step['title']}{': FAILED' if step['findings'] else ''}")
            for line in [*step["findings"], step["figures"]]:
                print(f"    {line}")
    if seed.errors:
        print(textwrap.indent(seed.errors[0].rstrip(), "  "))
    elif len(seed.traces) > 1:
        print(f"  the traces differ: {' and '.join(seed.traces)}")
    elif options.verbose and result["trace"]:
        print(f"  trace: {result['trace']}")
    if is_kept:
        print(f"  logs: {' '.join(map(str, timelines))}")
    else:
        for run in seed.runs:
            shutil.rmtree(run.directory)
    if seed.status != PASSED:
        print(f"  repeat with: {repeat_command(options, seed.number)}")
    sys.stdout.flush()


def print_counts(title: str, counts: Mapping[str, int]) -> None:
    if counts:
        print(f"{sum(counts.values())} {title}:")
    for name, count in sorted(counts.items()):
        print(f"{count:6} {name}")


def print_summary(options: Options, seeds: list[Seed], real_seconds: float) -> None:
    faults, losses = Counter[str](), Counter[str]()
    for seed in seeds:
        faults.update(seed.result["faults"])
        losses.update({str(guarantees.Row[name]): keys for name, keys in seed.result["allowed_losses"].items()})
    print()
    print_counts("actions", Counter(step["kind"] for seed in seeds for step in seed.result["steps"][1:]))
    print_counts("faults", faults)
    print_counts("lost or resurrected keys that the manual allows", losses)
    simulated = sum(run.result["seconds"] for seed in seeds for run in seed.runs)
    cpu = sum(run.cpu_seconds for seed in seeds for run in seed.runs)
    speed = "" if options.real_clock else f"; {simulated:.0f} s simulated, {simulated / cpu:.1f} per CPU second"
    print(f"time: {real_seconds:.0f} s, {cpu:.1f} CPU seconds{speed}")
    for status in (PASSED, FAILED, BROKEN):
        if numbers := sorted(seed.number for seed in seeds if seed.status == status):
            listing = "" if status == PASSED else f" ({', '.join(map(str, numbers))})"
            print(f"{status}: {len(numbers)} of {len(seeds)} seeds{listing}")


def prepare(options: Options) -> tuple[Sandbox, dict[Path, releases.Release]]:
    """Does what all seeds share. Raises OSError or CalledProcessError if the test cannot run."""
    if reason := missing_prerequisite():
        raise OSError(reason)
    library = None if options.real_clock else options.library or simulator.build()
    builds = (options.ours, options.upgrade_from, options.compare_with)
    known = {programs: releases.inspect(programs) for programs in builds if programs}
    return Sandbox(library, options.jobs), known


def main() -> int:
    options = parse(__doc__)
    try:
        sandbox, known = prepare(options)
    except (OSError, subprocess.CalledProcessError) as reason:
        print(f"scripts/operations: {reason}", file=sys.stderr)
        return 2
    stop = threading.Event()

    def abort(number: int, _frame: FrameType | None) -> None:
        for other in SIGNALS:
            signal.signal(other, signal.SIG_IGN)
        sandbox.abort()
        os._exit(128 + number)

    def play(number: int) -> Seed | None:
        if stop.is_set():
            return None
        seed = Seed(number, [sandbox.run(Request(options, number, known)) for _ in range(1 + options.twice)])
        if options.stop_at_failure and seed.status == FAILED:
            stop.set()
        return seed

    for number in SIGNALS:
        signal.signal(number, abort)
    if options.compare_with:
        compare = allowances.compare if options.faults else comparison.compare
        return compare(options, sandbox, known)
    started = time.monotonic()
    seeds = []
    with ThreadPoolExecutor(options.jobs) as pool:
        futures = [pool.submit(play, number) for number in range(options.seed, options.seed + options.count)]
        try:
            for future in as_completed(futures):
                if seed := future.result():
                    report(options, seed)
                    seeds.append(seed)
        finally:
            stop.set()
    print_summary(options, seeds, time.monotonic() - started)
    statuses = {seed.status for seed in seeds}
    return 2 if BROKEN in statuses else int(FAILED in statuses)


if __name__ == "__main__":
    sys.exit(main())
