"""The settings of a cluster, as a seed determines them."""

import random
from dataclasses import dataclass, replace
from typing import Literal

import production_conf

from .features import Features, draw_features

# A typical small production deployment, with the settings of conf/production.conf.
PRODUCTION = "production"
# The replicas of each master, and whether there is a witness: a master without slots. The shapes that differ most from
# the production shape come first, because a short run reaches only those.
SHAPES = {
    PRODUCTION: ([1, 1], False),
    "3+3": ([1, 1, 1], False),
    "1+2": ([2], False),
    "2+2+witness": ([1, 1], True),
    "2+1": ([1, 0], False),
    "2+2": ([1, 1], False),
}
# With 3 s, a needless wait of one timeout exceeds the limits of an outage.
TIMEOUTS = (1.0, 1.0, 1.5, 3.0)

# With "RDB" a node saves at a clean shutdown. Even with "none" it loads the snapshot of its last full sync or SAVE.
Persistence = Literal["none", "RDB", "AOF"]


@dataclass(frozen=True)
class Settings:
    shape: str
    timeout: float
    persistence: Persistence
    features: Features

    def __str__(self) -> str:
        persistence = "no persistence" if self.persistence == "none" else self.persistence
        return f"{self.shape}, {persistence}, node timeout {self.timeout:g} s"

    def directives(self) -> list[str]:
        # Replicas stay in their shards, because the plan addresses them by role.
        lines = ["cluster-migration-barrier 99", "repl-diskless-sync-delay 0"]
        if self.features.production_conf:
            return lines
        lines += [
            "cluster-enabled yes",
            f"cluster-node-timeout {round(self.timeout * 1000)}",
            f"appendonly {'yes' if self.persistence == 'AOF' else 'no'}",
        ]
        if self.shape != PRODUCTION:
            lines += ["save 3600 1" if self.persistence == "RDB" else 'save ""', "appendfsync always"]
        return lines


def production_settings(features: Features) -> Settings:
    """Returns what the plan must know about nodes that include conf/production.conf."""
    values = production_conf.settings()
    features = replace(features, production_conf=True, idle_timeout=int(values["timeout"]))
    persistence: Persistence = "AOF" if values["appendonly"] == "yes" else "RDB"
    return Settings(PRODUCTION, int(values["cluster-node-timeout"]) / 1000, persistence, features)


def choose_settings(seed: int, rng: random.Random, shapes: list[str]) -> Settings:
    """Gives even seeds the production shape. The others go through all other shapes, with and without an AOF."""
    features = draw_features(seed)
    others = [shape for shape in shapes if shape != PRODUCTION]
    if PRODUCTION in shapes and (seed % 2 == 0 or not others):
        # Each start of a server loads the Chinese dictionary, which costs as much as several simulated seconds.
        if seed % 4 == 2:
            features = replace(features, search_language="chinese")
        return production_settings(replace(features, password=True, daemonize=True))
    turn, index = divmod(seed // 2 if PRODUCTION in shapes else seed, len(others))
    timeout = rng.choice(TIMEOUTS)
    persistence: Persistence = "AOF" if (turn + index) % 2 else rng.choice(("none", "none", "RDB"))
    return Settings(others[index], timeout, persistence, features)
