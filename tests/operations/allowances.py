"""Plays the same seeds of random faults on two builds, and compares how often each row of the manual allows a loss.

A regression can stay within what the verdict allows, for example if a failover is more often late.
"""

import copy
import math
import shutil
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from .exchange import Request, Result
from .guarantees import Row
from .plans import Options
from .releases import Release
from .sandbox import Sandbox

# With about twenty rows, chance alone then fails fewer than one comparison in fifty.
SIGNIFICANCE = 0.001


@dataclass(frozen=True)
class Uses:
    """Counts actions instead of keys, because the keys of one loss are not independent."""

    # The actions that have used each row.
    by_row: Counter[Row]
    # The actions that have passed. A failed one ends its seed, so the builds may have played different numbers.
    actions: int

    @staticmethod
    def of(results: Sequence[Result]) -> "Uses":
        steps = [step for result in results for step in result["steps"][1:] if not step["findings"]]
        return Uses(Counter(Row[name] for step in steps for name in step["allowed_rows"]), len(steps))

    def clearly_exceeds(self, old: "Uses", row: Row) -> bool:
        """Applies Fisher's exact test, one-sided."""
        total = self.by_row[row] + old.by_row[row]
        counts = range(self.by_row[row], total + 1)
        as_uneven = sum(math.comb(self.actions, count) * math.comb(old.actions, total - count) for count in counts)
        return as_uneven / math.comb(self.actions + old.actions, total) < SIGNIFICANCE


def compare(options: Options, sandbox: Sandbox, releases: dict[Path, Release]) -> int:
    """Returns the exit status. A seed that fails the usual verdict is not a failure here."""
    assert options.compare_with
    baseline = copy.copy(options)
    baseline.ours = options.compare_with
    seeds = range(options.seed, options.seed + options.count)

    def play(request: Request) -> Result:
        run = sandbox.run(request)
        shutil.rmtree(run.directory)
        return run.result

    with ThreadPoolExecutor(options.jobs) as pool:
        results = list(pool.map(play, [Request(build, seed, releases) for build in (options, baseline) for seed in seeds]))
    new, old = Uses.of(results[: len(seeds)]), Uses.of(results[len(seeds) :])
    print(f"Uses of each row in {old.actions} actions of {options.compare_with} -> in {new.actions} of {options.ours}")
    worse = [row for row in Row if new.clearly_exceeds(old, row)]
    for row in Row:
        if old.by_row[row] or new.by_row[row]:
            print(f"{old.by_row[row]:6} -> {new.by_row[row]:<6} {row}{' WORSE' * (row in worse)}")
    errors = [result["error"] for result in results if result["error"]]
    if not new.actions or not old.actions:
        errors.append("one build has passed no action")
    for error in errors:
        print(f"FAILED: {error}")
    return 2 if errors else int(bool(worse))
