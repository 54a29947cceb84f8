"""What the runner needs to know about a kind of deployment."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Generic, Protocol, TypeVar

from .features import Features
from .load import Client, Load
from .nodes import Fleet, Node
from .outages import Outage


class Deployment(Protocol):
    """The servers of a seed, with their load."""

    fleet: Fleet
    load: Load
    # The seconds within which the deployment must recover.
    limit: float
    is_cluster: bool

    def data_servers(self) -> list[Node]:
        """Returns the masters and replicas. The first one is a master with data."""

    def shards_of_servers(self) -> list[list[Node]]:
        """Returns each master, followed by its replicas."""

    def tolerates_loss_of(self, node: Node) -> bool:
        """Returns true if writes must go on, or resume by themselves, while only this node is away. This depends on
        the setup, and not on what the servers say."""

    def failover_obstacle(self) -> str | None:
        """Returns a server's reason against a failover, if the setup should be able to replace a master."""

    def new_clients(self) -> list[Client]:
        """Returns a client for the keys of each writer."""

    def form(self) -> None:
        """Starts and connects the servers."""

    def settle(self) -> None:
        """Waits until all servers agree on the intended topology and all replicas are in sync."""

    def describe(self) -> str:
        """Returns each server's view of the topology, for the log of a failure."""


D = TypeVar("D", bound=Deployment)


@dataclass(frozen=True)
class Action(Generic[D]):
    """A routine operation. It addresses servers by role, so a plan does not depend on who wins an election."""

    kind: str
    details: str
    play: Callable[[D], None]
    # Seconds between the end of the previous action and this one.
    rest: float = 0.0

    def __str__(self) -> str:
        return f"{self.kind} ({self.details})" if self.details else self.kind


@dataclass(frozen=True)
class Scenario(Generic[D]):
    """Everything that a seed determines."""

    description: str
    features: Features
    deploy: Callable[[Fleet], D]
    actions: Sequence[Action[D]]
    # In seconds. An outage of a kind that is missing here only has to end within the deployment's `limit`.
    outage_limits: Mapping[Outage, float] = field(default_factory=dict)
    # After each action, the files of each node must be current and fsynced.
    checks_files: bool = False
