"""Merges the test's log and the logs of all servers by time."""

import heapq
import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

from .exchange import FILES, LOGS
from .nodes import CLOCK_OFFSET_LINE

FILE = "timeline.log"
# A server's line begins with its process id and its role. The lines of actions.log begin with the date.
LINE = re.compile(r"(?:\d+:(?P<role>\w) )?(?P<time>\d\d \w{3} \d{4} \d\d:\d\d:\d\d\.\d{3}) (?P<text>.*)")


def _entries(log: Path) -> Iterator[tuple[datetime, str]]:
    """Yields each line with its time. A line without one, such as that of a panic, gets the time of the line before."""
    time, offset = datetime.min.replace(tzinfo=UTC), timedelta()
    for line in log.read_text(errors="replace").splitlines():
        text = line
        if line.startswith(CLOCK_OFFSET_LINE):
            offset = timedelta(seconds=float(line.removeprefix(CLOCK_OFFSET_LINE)))
            continue
        if found := LINE.match(line):
            time = datetime.strptime(found["time"], "%d %b %Y %H:%M:%S.%f").replace(tzinfo=UTC) - offset
            text = f"{found['role']} {found['text']}" if found["role"] else found["text"]
        yield time, f"{log.stem:10} {time.time().isoformat('milliseconds')} {text}\n"


def write(directory: Path) -> Path:
    """Writes the timeline into the directory of a seed, and returns its path."""
    logs = sorted((directory / FILES / LOGS).glob("*.log"))
    with (directory / FILE).open("w") as file:
        file.writelines(line for _, line in heapq.merge(*map(_entries, logs), key=lambda entry: entry[0]))
    return directory / FILE
