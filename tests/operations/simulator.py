"""Starts and controls the simulator in tests/simulator. docs/internals/simulator.md describes it.

The test itself runs inside the simulation, as machine 0. Its clock, threads, sockets and signals are simulated, and so
are all files under ROOT. Whatever it writes to a disk is durable at once.
"""

import ctypes
import math
import os
import shlex
import subprocess
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Literal, NamedTuple

REPOSITORY = Path(__file__).resolve().parent.parent.parent
TARGET = REPOSITORY / "target/simulator"
ROOT = Path("/sim")
# Every Linux has this directory, and the simulator hides its contents anyway.
MOUNT_ROOT = Path("/sys")
TEST_MACHINE = 0
# The number of the system call that the simulator takes for a command.
CONTROL_CALL = 0x5349

Waiter = Literal["fsync", "create", "close"]

_libc = ctypes.CDLL(None)


class Event(NamedTuple):
    machine: int
    text: str


class Costs(NamedTuple):
    """Totals of all servers since the start of the simulation."""

    fsyncs: int
    # The time in which an event loop has waited for its disk.
    blocked_seconds: float
    # The bytes written to the INCR files of AOFs.
    aof_bytes: int


def build() -> Path:
    """Builds the simulator's library, and returns its path."""
    manifest = REPOSITORY / "tests/simulator/Cargo.toml"
    command = ["cargo", "build", "--quiet", "--release", "--locked", "--manifest-path", str(manifest)]
    subprocess.run([*command, "--target-dir", str(TARGET)], check=True)
    return TARGET / "release/libredstart_simulator.so"


def launcher(library: Path, seed: int, output: Path) -> list[str]:
    """Returns the words that run a program as the first process of a simulation, if that process gets the id 1.

    `export` copies ROOT into the directory `output`. If the simulator cannot go on, it does the same, prints the reason
    and exits with status 70. A simulation is fastest if all its processes are bound to one processor.
    """
    variables = {
        "LD_PRELOAD": library,
        "SIMULATOR_SEED": seed,
        "SIMULATOR_OUTPUT": output,
        "PYTHONHASHSEED": 0,
        "TZ": "UTC",
        "LC_ALL": "C.UTF-8",
        # Hides the RDRAND and RDSEED instructions from the TLS library.
        "OPENSSL_ia32cap": "~0x4000000000000000:~0x40000",
    }
    return ["setarch", "--addr-no-randomize", "env", "-i", *(f"{name}={value}" for name, value in variables.items())]


def mounted_programs(builds: Sequence[Path]) -> dict[Path, Path]:
    """Returns the path at which the simulation sees each directory of programs. A server reports its path in INFO, and the
    length of that reply changes the schedule. With fixed paths, a seed repeats in another clone."""
    return {build: MOUNT_ROOT / str(index) / build.name for index, build in enumerate(builds)}


def mounter(builds: Sequence[Path]) -> list[str]:
    """Returns the words that mount the programs, and then run a command. That needs a mount namespace."""
    steps = [f"mount -n -t tmpfs programs {MOUNT_ROOT}"]
    for build, target in mounted_programs(builds).items():
        source, mount_point = shlex.quote(str(build)), shlex.quote(str(target))
        steps += [f"mkdir -p {mount_point}", f"mount -n --bind {source} {mount_point}"]
    return ["sh", "-c", " && ".join([*steps, 'exec "$@"']), "sh"]


def is_active() -> bool:
    return "SIMULATOR_SEED" in os.environ


def environment(machine: int) -> dict[str, str]:
    """Returns the environment for a process of this machine."""
    return {**os.environ, "SIMULATOR_MACHINE": str(machine)}


def _control(*words: str | int | Path) -> str:
    reply = ctypes.create_string_buffer(8192)
    request = "\t".join(map(str, words)).encode()
    if _libc.syscall(CONTROL_CALL, request, reply, ctypes.c_size_t(len(reply))) < 0:
        raise RuntimeError(f"{words[0]} needs the simulator")
    return reply.value.decode(errors="replace")


def _nanoseconds(seconds: float) -> int:
    return 2**62 if seconds == math.inf else round(seconds * 1e9)


def begin() -> None:
    """Resets the clock, the random numbers and the trace, so that the start of Python does not influence the run."""
    _control("begin")


def trace() -> str:
    """Returns a hash of the schedule, the traffic and all file writes so far."""
    return _control("trace")


def costs() -> Costs:
    fsyncs, blocked_nanoseconds, aof_bytes = map(int, _control("costs").split())
    return Costs(fsyncs, blocked_nanoseconds / 1e9, aof_bytes)


def served_bytes(source: int, port: int, destination: int) -> int:
    """Returns the bytes that `source` has sent on the connections that `destination` has opened to its port."""
    return int(_control("served", source, port, destination))


def export() -> None:
    """Copies all simulated files to the output directory."""
    _control("export")


def add_disk(name: str, machine: int) -> Path:
    """Creates a file system that fails together with the machine. Other files under ROOT suffer no faults."""
    _control("add-disk", name, machine)
    return ROOT / name


def set_disk_full(disk: Path, *, is_full: bool) -> None:
    """Takes up all space that is free now, or releases it."""
    _control("disk-full", disk, int(is_full))


def set_fsync_seconds(disk: Path, seconds: float) -> None:
    """Sets how long each fsync takes, including those that have begun. With `math.inf`, none returns."""
    _control("fsync-time", disk, _nanoseconds(seconds))


def set_disk_queue(disk: Path, waiters: Sequence[Waiter]) -> None:
    """Lets these calls wait for the fsync that the disk is executing. `close` stands for the last one of a replaced or
    removed file. Without `fsync`, the disk has no queue."""
    _control("disk-queue", disk, *waiters)


def set_fsync_failing(disk: Path, *, is_failing: bool) -> None:
    _control("fsync-fails", disk, int(is_failing))


def files_with_dropped_bytes(directory: Path) -> list[str]:
    """Returns the names of the files from which a power cut would remove the bytes of a failed fsync."""
    return _control("dropped", directory).split() if directory.exists() else []


def unsynced_files(directory: Path) -> list[tuple[str, int]]:
    """Returns the name and the inode of each entry that a power cut could remove, or whose contents it could change."""
    entries = _control("unsynced", directory).split() if directory.exists() else []
    return [(name, int(inode)) for name, inode in (entry.split("/") for entry in entries)]


def durable_text(file: Path) -> str:
    """Returns what a short file would contain after a power cut that discards everything unsynced."""
    return _control("durable", file)


def ignore_fsyncs(pattern: str) -> None:
    """Makes fsync do nothing for files whose name contains the pattern. The name of a directory ends with a slash."""
    _control("ignore-fsync", pattern)


def cut_power(machine: int) -> None:
    """Ends the machine's processes and connections without notice, and discards some of what it has not fsynced."""
    _control("power-off", machine)


def boot(machine: int) -> None:
    """Turns a machine on, with a new boot ID and a new monotonic clock. It must have no process."""
    _control("boot", machine)


def set_clock_offset(machine: int, seconds: float) -> None:
    """Sets how far the machine's wall clock is ahead."""
    _control("clock-offset", machine, _nanoseconds(seconds))


def set_delay(source: int, destination: int, seconds: float) -> None:
    """Delays the packets in one direction by between half of that time and all of it."""
    _control("delay", source, destination, _nanoseconds(seconds))


def set_blocked(source: int, destination: int, *, is_blocked: bool) -> None:
    """Drops the packets in one direction. TCP retransmits them with exponential backoff."""
    _control("block", source, destination, int(is_blocked))


def set_tearing_port(source: int, destination: int, port: int) -> None:
    """Ends the connections that this port of `source` has accepted at random bytes of their output. 0 turns that off."""
    _control("tear", source, destination, port)


def break_connections(how: Literal["reset", "forget"], source: int, destination: int, port: int = 0) -> int:
    """Breaks the connections that `source` has opened to `destination`, to one port or to all, and returns their number.
    A firewall that forgets a connection drops its packets, and notifies neither end."""
    return int(_control(how, source, destination, port))


def await_event(machines: Iterable[int], patterns: Sequence[str], skipped: int, seconds: float) -> Event | None:
    """Waits for an event on one of the machines whose text contains one of the patterns, after `skipped` such events.
    That machine then stands still for a millisecond, in which the caller can inject a fault.

    The text of an event is a line of a log, or one of the words `create`, `write`, `truncate`, `rename`, `link`,
    `unlink`, `fsync` and `fsynced`, followed by the name of a file.
    """
    reply = _control("await", _nanoseconds(seconds), skipped, ",".join(map(str, machines)), *patterns)
    machine, _, text = reply.partition("\t")
    return Event(int(machine), text) if reply else None
