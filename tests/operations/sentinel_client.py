"""A client that asks sentinels for the master."""

import socket
from collections.abc import Callable
from contextlib import closing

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

    def __init__(self, number: int, sentinels: Callable[[], list[Address]], *, follows_switches: bool) -> None:
        self.prefix = f"w{number}:"
        self._choice = number
        self._sentinels = sentinels
        self._follows_switches = follows_switches
        self._connection: Connection | None = None

    def close(self) -> None:
        if self._connection:
            self._connection.close()
        self._connection = None

    def _find_master(self) -> Address | None:
        """Returns the first answer of a sentinel."""
        sentinels = self._sentinels()
        for _ in sentinels:
            try:
                with closing(Connection(sentinels[self._choice % len(sentinels)], TIMEOUT_SECONDS)) as sentinel:
                    answer = sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER_NAME)
            except (OSError, ReplyError):
                answer = None
            if isinstance(answer, list):
                return resolve(*answer)
            self._choice += 1
        return None

    def call(self, *arguments: str) -> tuple[Reply, Address]:
        master = self._find_master() if self._follows_switches or not self._connection else None
        if master and self._connection and master != self._connection.address:
            self.close()
        is_new = not self._connection
        if not self._connection:
            if not master:
                raise ConnectionRefusedError("no sentinel names a master")
            self._connection = Connection(master, TIMEOUT_SECONDS)
        address = self._connection.address
        try:
            if is_new and not (isinstance(role := self._connection.call("ROLE"), list) and role[0] == "master"):
                raise ReplyError("the server that the sentinel names is not a master")
            return self._connection.call(*arguments), address
        except (OSError, ReplyError) as error:
            self.close()
            self._choice += 1
            raise ConnectionError(f"{error} ({address})") from error
