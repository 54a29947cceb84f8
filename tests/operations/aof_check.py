"""Checks that a server's AOF has its data, by loading a copy on a spare machine. The server is not disturbed."""

import signal
import time
from collections.abc import Sequence

from . import state
from .nodes import Fleet, Node
from .propagation import EXPIRY_SECONDS


class AofCheck:
    def __init__(self, fleet: Fleet) -> None:
        self._spare = fleet.new_node(kind="spare")

    def differences(self, servers: Sequence[Node]) -> list[str]:
        """Describes each server whose AOF has other data than its memory. The writers must be paused."""
        # A write that its client has given up on may arrive during the first comparison, or a key may expire.
        found = (self._difference(server) and self._difference(server) for server in servers)
        return [difference for difference in found if difference]

    def _difference(self, server: Node) -> str | None:
        spare = self._spare
        lines = ["appendonly yes", "enable-debug-command yes"]
        if spare.password:
            lines.append(f"requirepass {spare.password}")
        if not spare.is_redstart:
            lines.append("jemalloc-bg-thread no")
        spare.config_file.write_text("\n".join(lines) + "\n")
        spare.disk.restore(server.disk.back_up())
        spare.resume()
        try:
            # This gives the spare the time to delete the keys that have expired.
            time.sleep(EXPIRY_SECONDS)
            difference = state.difference(state.read(spare), state.read(server))
        finally:
            spare.send_signal(signal.SIGKILL)
            spare.reap()
        return f"the AOF of {server} differs from its memory in {difference}" if difference else None
