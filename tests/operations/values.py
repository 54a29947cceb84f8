"""The values that the writers store. Each is created by one command and derived from its key."""

import zlib
from dataclasses import dataclass

from .resp import Reply

# More elements than the compact encodings hold.
LARGE = 130
# One collection in this many is large. Reading them back takes most of the test's own CPU time.
LARGE_PERIOD = 31


@dataclass(frozen=True)
class Value:
    write: list[str]
    read: list[str]
    # The strings in the reply to `read`, in any order.
    contents: list[str]

    @property
    def key(self) -> str:
        return self.read[1]

    def matches(self, reply: Reply) -> bool:
        return sorted(strings(reply)) == sorted(self.contents)


def strings(reply: Reply) -> list[str]:
    """Flattens a reply. The result is empty for a key that does not exist."""
    if not isinstance(reply, list):
        return [] if reply is None else [str(reply)]
    found = []
    for element in reply:
        if isinstance(element, str):
            found.append(element)
        else:
            found += strings(element)
    return found


def record(key: str) -> str:
    """Returns a string that is long and regular enough for `value-compression`."""
    return (
        f'{{"id":"{key}","status":"waiting for payment","currency":"CNY","delivery":{{"city":"北京",'
        f'"method":"standard parcel","signature_required":false}},"checksum":{zlib.crc32(key.encode())},'
        '"remarks":"none","invoice_requested":true}'
    )


def value_of(key: str, number: int) -> Value:
    """Consecutive numbers go through all types. A list also shows a write that was applied twice."""
    kind = number % 7
    if kind < 2:
        text = record(key) if number % 3 else key
        return Value(["SET", key, text, *(["EX", "86400"] if kind else [])], ["GET", key], [text])
    elements = [f"{key}.{index}" for index in range(LARGE if number % LARGE_PERIOD == 0 else 2)]
    if kind == 2:
        return Value(["RPUSH", key, *elements], ["LRANGE", key, "0", "-1"], elements)
    if kind == 3:
        return Value(["SADD", key, *elements], ["SMEMBERS", key], elements)
    pairs = [text for index, element in enumerate(elements) for text in (str(index), element)]
    if kind == 4:
        return Value(["HSET", key, *pairs], ["HGETALL", key], pairs)
    if kind == 5:
        return Value(["ZADD", key, *pairs], ["ZRANGE", key, "0", "-1", "WITHSCORES"], pairs)
    return Value(["XADD", key, "1-1", *pairs], ["XRANGE", key, "-", "+"], ["1-1", *pairs])
