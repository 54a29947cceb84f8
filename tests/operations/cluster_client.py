"""A cluster client for the keys of one slot."""

import itertools

from .nodes import Fleet
from .resp import Address, Connection, Reply, ReplyError

SLOTS = 16384
# Short, because a client that waits for a frozen master does not see its successor.
TIMEOUT_SECONDS = 0.5
REDIRECTIONS = 4


class ClusterClient:
    """Follows MOVED and ASK. After any other error it asks the next running node."""

    def __init__(self, prefix: str, fleet: Fleet) -> None:
        self.prefix = prefix
        self.database = 0
        self._fleet = fleet
        self._attempts = itertools.count()
        self.connection: Connection | None = None

    def close(self) -> None:
        if self.connection:
            self.connection.close()
        self.connection = None

    def call(self, *arguments: str) -> tuple[Reply, Address]:
        if not self.connection:
            addresses = self._fleet.addresses()
            if not addresses:
                raise ConnectionRefusedError("no node is running")
            self.connection = self._fleet.connect(addresses[next(self._attempts) % len(addresses)], TIMEOUT_SECONDS)
        asking = False
        for _ in range(REDIRECTIONS):
            address = self.connection.address
            try:
                if asking:
                    self.connection.call("ASKING")
                return self.connection.call(*arguments), address
            except OSError as error:
                self.close()
                raise ConnectionError(f"{error} ({address})") from error
            except ReplyError as error:
                self.close()
                words = str(error).split()
                if words[0] not in ("MOVED", "ASK"):
                    raise ReplyError(f"{error} ({address})") from error
                asking = words[0] == "ASK"
                host, port = words[2].rsplit(":", 1)
                self.connection = self._fleet.connect(Address(host or address.host, int(port)), TIMEOUT_SECONDS)
        self.close()
        raise ReplyError("too many redirections")
