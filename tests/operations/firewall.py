"""A firewall that forgets connections: it drops their packets, and notifies neither end."""

from collections.abc import Sequence

from . import simulator
from .nodes import Fleet, Node
from .waiting import Stuck


def forget(fleet: Fleet, sources: Sequence[Node], port: int) -> None:
    """Forgets the connections of all clients, and those that these nodes have opened to this port."""
    count = 0
    for node in fleet.running():
        count += simulator.break_connections("forget", simulator.TEST_MACHINE, node.machine)
        for source in sources:
            count += simulator.break_connections("forget", source.machine, node.machine, port)
        node.disconnect()
    if not count:
        raise Stuck("there is no connection to forget")
    fleet.faults["forgotten connections"] += 1
    fleet.log(f"the firewall forgets {count} connections")
