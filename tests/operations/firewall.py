"""A firewall that forgets connections: it drops their packets, and notifies neither end."""

from collections.abc import Callable

from . import namespaces
from .nodes import BUS_PORT, PORT, Fleet
from .resp import CLIENT_HOST, Address
from .waiting import Stuck

# A new connection may get the ports of a forgotten one, so a SYN removes the entry.
RULES = """
table ip operations {
    set forgotten { type ipv4_addr . inet_service . ipv4_addr . inet_service; flags dynamic; size 1000000; }
    chain input {
        type filter hook input priority 0;
        tcp flags == syn delete @forgotten { ip saddr . tcp sport . ip daddr . tcp dport }
        ip saddr . tcp sport . ip daddr . tcp dport @forgotten drop
        ip daddr . tcp dport . ip saddr . tcp sport @forgotten drop
    }
}
"""


def install() -> None:
    namespaces.run("nft", "-f", "-", stdin=RULES)


def _address(text: str) -> Address:
    host, port = text.rsplit(":", 1)
    return Address(host, int(port))


def forget(fleet: Fleet, selects: Callable[[Address, Address], bool]) -> None:
    """Forgets the connections of all clients, and those for whose source and destination `selects` returns true."""
    listeners = {Address(address.host, port) for address in fleet.addresses() for port in (PORT, BUS_PORT)}
    entries = set()
    for line in namespaces.run("ss", "-4Htn", "state", "established").splitlines():
        source, destination = map(_address, line.split()[2:4])
        if destination in listeners and (source.host == CLIENT_HOST or selects(source, destination)):
            entries.add(" . ".join(map(str, (*source, *destination))))
    if not entries:
        raise Stuck("there is no connection to forget")
    fleet.log(f"the firewall forgets {len(entries)} connections")
    namespaces.run("nft", "-f", "-", stdin=f"add element ip operations forgotten {{ {', '.join(entries)} }}\n")
    for node in fleet.running():
        node.disconnect()
