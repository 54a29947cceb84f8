"""The operations on a Sentinel group's disks, firewall and password. The rules of `sentinel_actions` apply."""

from . import firewall, maintenance
from .guarantees import Row
from .nodes import PORT
from .outages import Outage
from .sentinel import Group
from .sentinel_actions import may_be_fenced, prepare_restart
from .sentinel_config import MASTER_NAME


def fill_disk(group: Group, server: int) -> None:
    """A master with a full disk answers PING with an error, so the sentinels replace it."""
    node = group.servers[server]
    is_master = node is group.master
    group.load.phase("disk full", Outage.FAILOVER if is_master else Outage.NONE)
    with maintenance.full_disk(group.fleet, node, group.load, group.limit, Outage.HANDOVER if is_master else Outage.NONE):
        if is_master:
            # With free space again, it accepts writes until a sentinel makes it a replica.
            group.checkpoint(Row.TWO_MASTERS)
            group.await_successor(node)
        else:
            group.hold()


def move_directory(group: Group, server: int) -> None:
    node = group.servers[server]
    group.load.phase("moving", Outage.RESTART if node is group.master else Outage.NONE)
    if node is group.master:
        prepare_restart(group, "stop")
    node.interrupt("stop")
    node.move_to_new_disk()
    group.start(node)


def forget_connections(group: Group, sentinel: int) -> None:
    """The clients and one sentinel lose their connections. One sentinel is below the quorum, so the master stays."""
    cut_off = [group.sentinels[sentinel]]
    outage = Outage.FENCED_UNTIL_RECONNECTION if may_be_fenced(group, cut_off) else Outage.RECONNECTION
    group.load.phase("connections forgotten", outage)
    firewall.forget(group.fleet, cut_off, PORT)
    group.hold()


def change_password(group: Group, order: list[int]) -> None:
    """The passwords overlap, because a sentinel has one password for all servers. The sentinels keep their own."""

    def update_sentinels(password: str) -> None:
        for sentinel in group.sentinels:
            sentinel.command("SENTINEL", "SET", MASTER_NAME, "auth-pass", password)

    old, servers = group.fleet.password, [group.servers[index] for index in order]
    maintenance.change_password(group.fleet, group.load, servers, overlap=True, update_sentinels=update_sentinels)
    assert old and group.fleet.password
    group.edit_original_files(old, group.fleet.password)
