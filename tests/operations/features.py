"""The optional server features that a seed turns on, in both modes."""

import random
from dataclasses import dataclass
from typing import Literal

# Short enough to close connections during a run, and longer than the interval of a sentinel's pings.
SHORT_IDLE_TIMEOUT = 3


@dataclass(frozen=True)
class Features:
    password: bool
    # The directive `timeout`.
    idle_timeout: int
    compression: bool
    search: bool
    search_language: Literal["english", "chinese"] = "english"
    daemonize: bool = False
    # The directive `min-replicas-to-ack`.
    acks: int = 0
    # The settings of conf/production.conf.
    production_conf: bool = False
    # With those settings, the cluster bus has a secret, instead of relying on the password.
    cluster_secret: bool = False
    # Each client uses another database, and none uses database 0.
    databases: bool = False
    # These override all others, on every server but the sentinels.
    directives: tuple[str, ...] = ()

    def database_of(self, client: int) -> int:
        return client + 1 if self.databases else 0

    def __str__(self) -> str:
        parts = ["production.conf"] * self.production_conf + ["password"] * self.password
        parts += [f"timeout {self.idle_timeout}"]
        parts += [f"min-replicas-to-ack {self.acks}"] * bool(self.acks)
        parts += ["several databases"] * self.databases
        return ", ".join(parts + ["compression"] * self.compression + ["search"] * self.search)


def draw_features(seed: int) -> Features:
    """Uses a generator of its own, so that a new feature does not change a seed's other settings."""
    rng = random.Random(f"features {seed}")
    return Features(
        password=rng.random() < 0.6,
        idle_timeout=rng.choice((0, SHORT_IDLE_TIMEOUT, SHORT_IDLE_TIMEOUT, 300)),
        compression=rng.random() < 0.5,
        search=rng.random() < 0.6,
        cluster_secret=rng.random() < 0.5,
    )
