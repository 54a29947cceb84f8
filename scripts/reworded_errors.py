"""The error replies that begin as in Redis and continue in Redstart's words, for the scripts that compare replies."""

STARTS = [
    "ERR An LFU maxmemory policy is not selected, access frequency not tracked.",
    "ERR An LFU maxmemory policy is selected, idle time not tracked.",
    "ERR Invalid bitfield type.",
    "ERR The $ ID is meaningless in the context of XREADGROUP:",
    "ERR The + ID is meaningless in the context of XREADGROUP:",
    "ERR The XGROUP subcommand requires the key to exist.",
    "Adding a pattern after the * pattern",
]


def shared_part(error: str) -> str:
    """Returns the part of an error reply that must be the same as in Redis."""
    for start in STARTS:
        before, found, _ = error.partition(start)
        if found:
            return before + found
    return error
