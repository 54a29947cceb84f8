"""Controls a server with `daemonize yes` through the same methods as a child process."""

import ctypes
import os
import signal
import subprocess
import threading
from pathlib import Path

from .waiting import Stuck, poll

PR_SET_CHILD_SUBREAPER = 36


def adopt_daemons() -> None:
    """Makes daemons children of this process. It then gets their exit status, and their ids are not reused early."""
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        raise OSError(f"prctl: {os.strerror(ctypes.get_errno())}")


class Daemon:
    def __init__(self, launcher: subprocess.Popen[bytes], pid_file: Path, seconds: float) -> None:
        """Waits until the launcher has exited and the daemon has written its pid file."""
        if not poll(seconds, lambda: launcher.poll() is not None) or launcher.returncode:
            raise Stuck(f"{pid_file.stem} did not daemonize (exit status {launcher.returncode})")
        if not poll(seconds, lambda: pid_file.exists() and pid_file.read_text().endswith("\n")):
            raise Stuck(f"{pid_file.stem} wrote no pid file")
        self._pid = int(pid_file.read_text())
        self._status: int | None = None
        self._lock = threading.RLock()

    def poll(self) -> int | None:
        with self._lock:
            if self._status is None:
                pid, status = os.waitpid(self._pid, os.WNOHANG)
                if pid:
                    self._status = os.waitstatus_to_exitcode(status)
            return self._status

    def wait(self, timeout: float = float("inf")) -> int:
        poll(timeout, lambda: self.poll() is not None)
        if self._status is None:
            raise subprocess.TimeoutExpired("redis-server", timeout)
        return self._status

    def send_signal(self, number: int) -> None:
        with self._lock:
            if self.poll() is None:
                os.kill(self._pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)
