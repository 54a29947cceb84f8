"""A client that asks sentinels for the master."""

import socket
from collections.abc import Callable

from .nodes import Fleet
from .resp import Address, Connection, Reply, ReplyError
from .sentinel_config import MASTER_NAME

# Short, because a client that waits for a frozen master does not see its successor.
TIMEOUT_SECONDS = 0.5


def resolve(host: object, port: object) -> Address:
    """Returns the address for an IP address or a `host_name`, without DNS. Raises OSError for any other name."""
    return Address(socket.inet_ntoa(socket.inet_aton(str(host))), int(str(port)))


class SentinelClient:
    """Keeps its connection until an error, as redis-py does. With `follows_switches` it asks before each command,
    which has the effect of a subscription to +switch-master."""

    def __init__(
        self, number: int, fleet: Fleet, sentinels: Callable[[], list[Address]], *, follows_switches: bool
    ) -> None:
        self.prefix = f"w{number}:"
        self.database = fleet.features.database_of(number)
        self._connect = fleet.connect
        self._choice = number
        self._sentinels = sentinels
        self._follows_switches = follows_switches
        self._master: Address | None = None
        self._sentinel: Connection | None = None
        self.connection: Connection | None = None

    def close(self) -> None:
        for connection in (self.connection, self._sentinel):
            if connection:
                connection.close()
        self.connection = None

    def _ask(self, address: Address) -> Reply:
        if self._sentinel and self._sentinel.address != address:
            self._sentinel.close()
            self._sentinel = None
        self._sentinel = self._sentinel or self._connect(address, TIMEOUT_SECONDS)
        return self._sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER_NAME)

    def _find_master(self) -> Address:
        """Returns the first answer of a sentinel. If none answers, returns the master that was named last."""
        sentinels = self._sentinels()
        for _ in sentinels:
            try:
                answer = self._ask(sentinels[self._choice % len(sentinels)])
            except (OSError, ReplyError):
                answer = None
            if isinstance(answer, list):
                self._master = resolve(*answer)
                break
            self._choice += 1
        if not self._master:
            raise ConnectionRefusedError("no sentinel names a master")
        return self._master

    def call(self, *arguments: str) -> tuple[Reply, Address]:
        master = self.connection.address if self.connection and not self._follows_switches else self._find_master()
        try:
            if not self.connection or self.connection.address != master:
                self.close()
                self.connection = self._connect(master, TIMEOUT_SECONDS, self.database)
                role = self.connection.call("ROLE")
                if not isinstance(role, list) or role[0] != "master":
                    raise ReplyError("the server that the sentinel names is not a master")
            return self.connection.call(*arguments), master
        except (OSError, ReplyError) as error:
            self.close()
            self._choice += 1
            raise ConnectionError(f"{error} ({master})") from error
