"""Starts and follows the jobs of atomic slot migration."""

import time
from collections.abc import Sequence

from .nodes import Node
from .waiting import Stuck

FINAL_STATES = ("success", "failed", "cancelled")

Job = dict[str, str]


def jobs(node: Node) -> dict[str, Job]:
    """Returns CLUSTER GETSLOTMIGRATIONS by job name."""
    # A master that has given away its last slot, or has been replaced, loads the data of its new master.
    listed = node.query_when_loaded("CLUSTER", "GETSLOTMIGRATIONS")
    assert isinstance(listed, list)
    found = {}
    for fields in listed:
        assert isinstance(fields, list)
        job = dict(zip(map(str, fields[::2]), map(str, fields[1::2]), strict=True))
        found[job["name"]] = job
    return found


def is_supported(node: Node) -> bool:
    return node.query("COMMAND", "INFO", "cluster|migrateslots") != [None]


def start_job(source: Node, target_id: str, slots: Sequence[int]) -> str:
    """Starts moving consecutive slots, and returns the name of the job."""
    earlier = jobs(source)
    source.command("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slots[0], slots[-1], "NODE", target_id)
    # Another node may have started an import into `source` meanwhile.
    (name,) = (name for name, job in jobs(source).items() if name not in earlier and job["operation"] == "EXPORT")
    return name


def await_job(source: Node, name: str, seconds: float) -> Job:
    """Returns the job once it has ended."""
    deadline = time.monotonic() + seconds
    while (job := jobs(source)[name])["state"] not in FINAL_STATES:
        if time.monotonic() > deadline:
            raise Stuck(f"after {seconds:.0f} s the job at {source} is in the state {job['state']}")
        time.sleep(0.01)
    return job
