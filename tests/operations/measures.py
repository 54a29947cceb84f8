"""What `--compare-with` measures in a scene, and when a difference between two builds is clear."""

import statistics
from collections.abc import Sequence
from enum import Enum

# A clear difference makes the median worse by this factor, and shows in this share of all pairs of runs.
FACTOR = 1.15
SHARE_OF_PAIRS = 0.85
# With fewer runs of a scene, chance would often satisfy that rule.
FEWEST_RUNS = 8


class Measure(Enum):
    """A lower value is better. Each member has its title, and the smallest difference that matters."""

    OUTAGE = ("outage (s)", 0.3)
    LOST = ("lost writes", 1.5)
    FULL_SYNCS = ("full syncs", 0.75)
    FSYNCS = ("fsyncs/write", 0.05)
    BLOCKED = ("loop waits (s)", 0.1)
    AOF_BYTES = ("AOF B/write", 20.0)
    REPLICATED_BYTES = ("replica B/write", 20.0)

    def __init__(self, title: str, smallest_difference: float) -> None:
        self.title = title
        self.smallest_difference = smallest_difference

    @property
    def is_per_write(self) -> bool:
        return self.title.endswith("/write")

    def is_clearly_worse(self, new: Sequence[float], old: Sequence[float]) -> bool:
        new_median, old_median = statistics.median(new), statistics.median(old)
        if new_median <= max(FACTOR * old_median, old_median + self.smallest_difference):
            return False
        # A tie counts half, as in the Mann-Whitney test.
        worse_pairs = sum((one > other) + (one == other) / 2 for one in new for other in old)
        return worse_pairs >= SHARE_OF_PAIRS * len(new) * len(old)
