"""Ensures that a seed with `value-compression` has compressed values."""

from collections.abc import Sequence

from .load import Client, call_all
from .nodes import Fleet
from .resp import ReplyError
from .values import record
from .waiting import require

# A server builds its first dictionary from about 80 KiB of strings, which is more than the writers store.
SAMPLES = 30
RECORDS_PER_SAMPLE = 20


def _sample(key: str) -> str:
    return "".join(record(f"{key}.{part}") for part in range(RECORDS_PER_SAMPLE))


def require_compressed_values(fleet: Fleet, clients: Sequence[Client], seconds: float) -> None:
    """Stores samples where they are missing, and waits until each Redstart master has compressed values."""

    def obstacle() -> str | None:
        for client in clients:
            keys = [f"{client.prefix}sample{number}" for number in range(SAMPLES)]
            try:
                count, address = client.call("EXISTS", *keys)
                if count != SAMPLES:
                    call_all(client, [["SET", key, _sample(key)] for key in keys])
            except (OSError, ReplyError) as error:
                return f"{client.prefix} is not writable: {error}"
            master = fleet.node_at(address)
            if master and master.is_redstart and master.fields("INFO", "memory")["compressed_values"] == "0":
                return f"{master} has no compressed values"
        return None

    require(seconds, obstacle)
