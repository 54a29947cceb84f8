"""Runs each seed in a process of its own, with its own process ids and its own network."""

import json
import os
import pickle
import queue
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from pathlib import Path
from typing import NamedTuple

from . import simulator
from .exchange import FILES, REQUEST_FILE, RESULT_FILE, Request, Result, empty_result

# A seed takes seconds in the simulator and minutes on the real clock, so only one that hangs reaches this limit.
LIMIT_SECONDS = 1200
OUTPUT_FILE = "output.log"
MODULE_PATH = [str(simulator.REPOSITORY / "tests"), str(simulator.REPOSITORY / "scripts")]
PROGRAM = f"import sys; sys.path[:1] = {MODULE_PATH}; from operations.seed import main; main()"


class Run(NamedTuple):
    result: Result
    directory: Path
    # Of the test and all servers.
    cpu_seconds: float


def namespaces() -> list[str]:
    """As process 1, the test adopts daemons, and no server outlives it."""
    user = ["--map-root-user"] if os.geteuid() else []
    return ["unshare", *user, "--pid", "--fork", "--kill-child", "--mount-proc", "--net"]


def missing_prerequisite() -> str | None:
    if os.uname().machine != "x86_64":
        return "the test needs x86-64"
    for tool in ("unshare", "taskset", "setarch", "mount"):
        if not shutil.which(tool):
            return f"{tool} is missing; install the package util-linux"
    probe = subprocess.run([*namespaces(), "true"], capture_output=True, text=True, check=False)
    return f"the test needs root or user namespaces ({probe.stderr.strip()})" if probe.returncode else None


class Sandbox:
    """Runs up to `jobs` seeds at once, from as many threads. Without a library, they run on the real clock."""

    def __init__(self, library: Path | None, jobs: int) -> None:
        self._library = library
        self._lock = threading.Lock()
        self._running: set[int] = set()
        self._processors: queue.SimpleQueue[int] = queue.SimpleQueue()
        available = sorted(os.sched_getaffinity(0))
        # The offset keeps concurrent commands from all choosing the first processor.
        for job in range(jobs):
            self._processors.put(available[(os.getpid() + job) % len(available)])

    def abort(self) -> None:
        """Ends all seeds. No further one starts."""
        self._lock.acquire()
        for pid in self._running:
            os.kill(pid, signal.SIGKILL)

    def run(self, request: Request) -> Run:
        directory = Path(tempfile.mkdtemp(prefix=f"operations-{request.seed}-", dir=request.options.dir))
        (directory / FILES).mkdir()
        (directory / REQUEST_FILE).write_bytes(pickle.dumps(request))
        processor = self._processors.get()
        try:
            command = namespaces()
            if self._library:
                mounter = simulator.mounter(list(request.releases))
                launcher = simulator.launcher(self._library, request.seed, directory / FILES)
                command = ["taskset", "--cpu-list", str(processor), *command, *mounter, *launcher]
            status, cpu_seconds = self._execute([*command, sys.executable, "-S", "-c", PROGRAM], directory)
        finally:
            self._processors.put(processor)
        (directory / REQUEST_FILE).unlink()
        if status == 0 and (directory / RESULT_FILE).exists():
            return Run(json.loads((directory / RESULT_FILE).read_text()), directory, cpu_seconds)
        result = empty_result()
        ending = f"was killed, or hung for {LIMIT_SECONDS} s" if status == -signal.SIGKILL else f"had the status {status}"
        result["error"] = f"the seed's process {ending}\n{(directory / OUTPUT_FILE).read_text(errors='replace')}"
        return Run(result, directory, cpu_seconds)

    def _execute(self, command: list[str], directory: Path) -> tuple[int, float]:
        """Returns the exit status and the CPU time."""
        # The simulator opens this file again to append its own message.
        with self._lock, (directory / OUTPUT_FILE).open("ab") as output:
            process = subprocess.Popen(command, cwd=directory, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
            self._running.add(process.pid)
        watchdog = threading.Timer(LIMIT_SECONDS, self._kill, [process.pid])
        watchdog.start()
        # The id must stay reserved for as long as another thread may send it a signal.
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        watchdog.cancel()
        with self._lock:
            self._running.remove(process.pid)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        return process.returncode, usage.ru_utime + usage.ru_stime

    def _kill(self, pid: int) -> None:
        with self._lock:
            if pid in self._running:
                os.kill(pid, signal.SIGKILL)
