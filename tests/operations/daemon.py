"""Controls a server with `daemonize yes` through the same methods as a child process."""

import os
import signal
import subprocess
import threading
from contextlib import suppress
from pathlib import Path

from .waiting import poll


class Daemon:
    """Does not wait for the launcher, which may exit only when the data is loaded: servers must start in parallel."""

    def __init__(self, launcher: subprocess.Popen[bytes], pid_file: Path, start_seconds: float) -> None:
        self._launcher = launcher
        self._pid_file = pid_file
        self._start_seconds = start_seconds
        self._pid: int | None = None
        self._status: int | None = None
        self._lock = threading.RLock()

    def poll(self) -> int | None:
        with self._lock:
            if self._status is not None:
                return self._status
            with suppress(FileNotFoundError, ValueError):
                self._pid = self._pid or int(self._pid_file.read_bytes())
            # This process has the id 1, so it adopts the daemon when the launcher exits.
            if self._launcher.poll() != 0:
                self._status = self._launcher.returncode
            elif self._pid:
                pid, status = os.waitpid(self._pid, os.WNOHANG)
                self._status = os.waitstatus_to_exitcode(status) if pid else None
            return self._status

    def wait(self, timeout: float = float("inf")) -> int:
        poll(timeout, lambda: self.poll() is not None)
        if self._status is None:
            raise subprocess.TimeoutExpired("redis-server", timeout)
        return self._status

    def send_signal(self, number: int) -> None:
        with self._lock:
            if not poll(self._start_seconds, lambda: self.poll() is not None or self._pid is not None):
                # Without a pid file, the start has failed.
                self._launcher.kill()
                self._status = self._launcher.wait() or 1
            if self._pid and self._status is None:
                with suppress(ProcessLookupError):
                    os.kill(self._pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)
