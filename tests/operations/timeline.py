"""Merges the test's log and the logs of all servers by time."""

import heapq
import re
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import cache
from pathlib import Path

from .exchange import FILES, LOGS

FILE = "timeline.log"
# A server's line begins with its process id and its role. The lines of actions.log begin with the date.
LINE = re.compile(r"(?:\d+:(?P<role>\w) )?(?P<day>\d\d \w{3} \d{4}) (?P<time>\d\d:\d\d:\d\d\.\d{3}) (?P<text>.*)")


@cache
def _day_number(day: str) -> int:
    return datetime.strptime(day, "%d %b %Y").replace(tzinfo=UTC).toordinal()


def _entries(log: Path) -> Iterator[tuple[tuple[int, str], str]]:
    """Yields each line with its time. A line without one, such as that of a panic, gets the time of the line before."""
    day, time = 0, ""
    for line in log.read_text(errors="replace").splitlines():
        text = line
        if found := LINE.match(line):
            day, time = _day_number(found["day"]), found["time"]
            text = f"{found['role']} {found['text']}" if found["role"] else found["text"]
        yield (day, time), f"{log.stem:10} {time:12} {text}\n"


def write(directory: Path) -> Path:
    """Writes the timeline into the directory of a seed, and returns its path."""
    logs = sorted((directory / FILES / LOGS).glob("*.log"))
    with (directory / FILE).open("w") as file:
        file.writelines(line for _, line in heapq.merge(*map(_entries, logs), key=lambda entry: entry[0]))
    return directory / FILE
