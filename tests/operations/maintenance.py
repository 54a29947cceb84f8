"""The steps of a full disk and of a password change that both modes share."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress

from . import catalogue
from .load import Load
from .nodes import COMMAND_SECONDS, Fleet, Node
from .outages import Outage
from .resp import Connection, ReplyError
from .search import await_answer
from .values import strings
from .waiting import Stuck, require

FULL_DISK = "full disk"
FORGET_CONNECTIONS = "forget connections"
OVERLOAD = "overload"


@contextmanager
def full_disk(fleet: Fleet, node: Node, load: Load, seconds: float, afterwards: Outage) -> Iterator[None]:
    """Fills the disk and waits until the server reports an error. Afterwards it must recover without a restart."""
    has_aof = node.fields("INFO", "persistence")["aof_enabled"] == "1"
    status = "aof_last_write_status" if has_aof else "rdb_last_bgsave_status"
    log_start = len(node.whole_log())

    def obstacle(wanted: str) -> str | None:
        # A master that cannot write nodes.conf rejects all writes, so its AOF never reports an error.
        if wanted == "err" and "sends no cluster bus messages" in node.whole_log()[log_start:]:
            return None
        try:
            if node.fields("INFO", "persistence")[status] == wanted:
                return None
            if not has_aof:
                node.command("BGSAVE", tolerate="in progress")
        except Stuck as error:
            # A sentinel closes the clients of a server whose role it changes.
            return str(error)
        if wanted == "err":
            # The server frees space by removing its history, and the last block of the AOF still has room.
            node.disk.fill()
            load.burst()
        return f"{status} of {node} is not {wanted}"

    original = strings(node.query("CONFIG", "GET", "appendfsync"))
    if not node.is_redstart:
        # Redis would exit.
        node.command("CONFIG", "SET", "appendfsync", "everysec", "replica-ignore-disk-write-errors", "yes")
    fleet.log(f"fill the disk of {node}")
    fleet.faults[FULL_DISK] += 1
    with node.disk.full():
        require(seconds, lambda: obstacle("err"))
        yield
    load.phase("space freed", afterwards)
    require(seconds, lambda: obstacle("ok"))
    if not node.is_redstart:
        await_answer(node, ["CONFIG", "SET", *original])
        if has_aof:
            _rewrite_aof(node, seconds)


def _rewrite_aof(node: Node, seconds: float) -> None:
    """Replaces the AOF of Redis 7.0.15, which may fail to load after a partial write."""
    await_answer(node, ["BGREWRITEAOF"])
    await_aof_rewrite(node, seconds)


def await_aof_rewrite(node: Node, seconds: float) -> None:
    def obstacle() -> str | None:
        info = str(await_answer(node, ["INFO", "persistence"]))
        is_done = "aof_rewrite_in_progress:0" in info and "aof_rewrite_scheduled:0" in info
        return None if is_done else f"{node} is still writing its AOF"

    require(seconds, obstacle)


def change_password(
    fleet: Fleet, load: Load, servers: Sequence[Node], *, overlap: bool, update_sentinels: Callable[[str], None] | None
) -> None:
    """Changes the password node by node. With `overlap`, all servers first accept both passwords."""
    old = fleet.password
    assert old
    new = fleet.password = f"{old}x"
    load.phase("password change")
    if overlap:
        for server in servers:
            server.command("ACL", "SETUSER", "default", f">{new}")
            server.use_password(new)
        for server in servers:
            server.command("CONFIG", "SET", "masterauth", new)
    if update_sentinels:
        update_sentinels(new)
    for server in servers:
        server.command("CONFIG", "SET", "requirepass", new, "masterauth", new)
        server.use_password(new)
        server.command("CONFIG", "REWRITE")
        with closing(Connection(server.address, COMMAND_SECONDS)) as connection, suppress(OSError, ReplyError):
            connection.call("AUTH", old)
            raise Stuck(f"{server} still accepts the old password")
        load.await_service()
        if fleet.has_search:
            for other in servers:
                await_answer(other, catalogue.list_keys())
    # An established link stays authenticated, and would hide a replica that cannot log in.
    for server in servers:
        server.command("CLIENT", "KILL", "TYPE", "master")
