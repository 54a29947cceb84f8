"""Reads conf/production.conf for the operations test and the benchmarks.

Redstart includes the file itself. Redis and Valkey cannot, so they get those of its settings that Redis 7.0 has.
"""

import os
import subprocess
from functools import cache
from pathlib import Path

PATH = Path(__file__).resolve().parent.parent / "conf/production.conf"
# Redis 7.0 lacks these directives, or the value that the file gives them.
REDSTART_ONLY = ("aof-history-seconds", "aof-history-max-size", "metrics-port", "shutdown-on-sigterm")


def settings() -> dict[str, str]:
    """Returns the value of each directive in the file."""
    lines = (line.split(maxsplit=1) for line in PATH.read_text().splitlines())
    return {words[0]: words[1] for words in lines if words and not words[0].startswith("#")}


@cache
def is_readable_by(server: Path) -> bool:
    """Returns true if this redis-server can include the file."""
    return "redstart" in subprocess.check_output([server, "--version"], text=True).lower()


def directives(server: Path) -> dict[str, str]:
    """Returns the directives that give this redis-server the settings of the file, as far as it has them."""
    if is_readable_by(server):
        return {"include": str(PATH)}
    shared = {name: value for name, value in settings().items() if name not in REDSTART_ONLY}
    if shared["maxmemory"].endswith("%"):
        memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        shared["maxmemory"] = str(memory * int(shared["maxmemory"][:-1]) // 100)
    return shared


def options(server: Path, metrics_port: int) -> list[str]:
    """Returns `directives` as command-line options, for one of several servers at the same address."""
    own = {"metrics-port": str(metrics_port)} if is_readable_by(server) else {}
    return [word for name, value in (directives(server) | own).items() for word in (f"--{name}", value)]
