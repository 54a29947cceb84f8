"""The settings of a Sentinel group, and the configuration files that a chart's start script generates from them."""

from dataclasses import dataclass
from typing import Literal

from . import simulator
from .features import Features
from .nodes import Fault, Node
from .resp import Address

MASTER_NAME = "mymaster"
QUORUM = 2
DEFAULT_FAILOVER_TIMEOUT = 180

Persistence = Literal["no persistence", "RDB", "AOF"]


def host_name(address: Address) -> str:
    """Returns the address in three parts. Strict parsers take that for a name, and the resolver needs no DNS for it."""
    first, second, third, fourth = address.host.split(".")
    return f"{first}.{second}.{int(third) * 256 + int(fourth)}"


@dataclass(frozen=True)
class Settings:
    replicas: int
    sentinels: int
    persistence: Persistence
    host_names: bool
    down_after: int
    # Without this, SENTINEL DEBUG shortens the periods of INFO and hello messages, so that a seed has more actions.
    default_periods: bool
    # The sentinels have `lease yes` instead of the default.
    has_lease: bool
    # With this, a server without persistence comes back empty, not with the file of an earlier full sync.
    deletes_sync_files: bool
    features: Features
    # In seconds. The default of 180 would leave little time for other actions, and no overlapping elections.
    failover_timeout: int = 3

    def __str__(self) -> str:
        parts = [f"1+{self.replicas}", f"{self.sentinels} sentinels", self.persistence]
        parts += ["host names"] * self.host_names + ["default periods"] * self.default_periods
        parts += ["rdb-del-sync-files"] * self.deletes_sync_files
        return ", ".join([*parts, f"down after {self.down_after} s"])

    def keeps_data(self, fault: Fault) -> bool:
        """Returns true if a server has all its data on disk after this fault."""
        return self.persistence == "AOF" or (self.persistence == "RDB" and fault == "stop")

    def host(self, node: Node) -> str:
        return host_name(node.address) if self.host_names else node.address.host

    def debug_options(self) -> list[str | int]:
        """Returns the arguments of SENTINEL DEBUG."""
        periods: list[str | int] = [] if self.default_periods else ["info-period", 1000, "publish-period", 500]
        # On the real clock, a stall of the machine must not cause 30 s of TILT mode.
        return [] if self.default_periods and simulator.is_active() else ["tilt-period", 1000, *periods]

    def master_options(self, master: Node) -> dict[str, str | int]:
        """Returns the options of the monitored master, for the file and for SENTINEL SET."""
        options: dict[str, str | int] = {
            "down-after-milliseconds": self.down_after * 1000,
            "failover-timeout": self.failover_timeout * 1000,
        }
        if master.password:
            options["auth-pass"] = master.password
        return options | ({"lease": "yes"} if self.has_lease else {})

    def server_file(self, server: Node, master: Node) -> list[str]:
        lines = [
            "repl-diskless-sync-delay 0",
            "save 3600 1" if self.persistence == "RDB" else 'save ""',
            f"rdb-del-sync-files {'yes' if self.deletes_sync_files else 'no'}",
            f"appendonly {'yes' if self.persistence == 'AOF' else 'no'}",
            "appendfsync always",
        ]
        if self.host_names:
            lines.append(f"replica-announce-ip {self.host(server)}")
        if server is not master:
            lines.append(f"replicaof {self.host(master)} {master.address.port}")
        return lines

    def sentinel_file(self, sentinel: Node, master: Node) -> list[str]:
        lines = []
        if self.host_names:
            lines += ["resolve-hostnames yes", "announce-hostnames yes", f"announce-ip {self.host(sentinel)}"]
        lines.append(f"monitor {MASTER_NAME} {self.host(master)} {master.address.port} {QUORUM}")
        lines += [f"{name} {MASTER_NAME} {value}" for name, value in self.master_options(master).items()]
        return [f"sentinel {line}" for line in lines]
