"""A server's data directory, optionally on a small file system of its own."""

import errno
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from . import namespaces

MEGABYTES = 32


class Disk:
    def __init__(self, path: Path, *, mounted: bool) -> None:
        self.data = path / "data"
        self._path = path
        self._mounted = mounted
        path.mkdir()
        if mounted:
            namespaces.run("mount", "--no-mtab", "-t", "tmpfs", "-o", f"size={MEGABYTES}m", "tmpfs", path)

    def fill(self) -> None:
        """Takes up all free space with a file outside the data directory."""
        if not self._mounted:
            raise RuntimeError(f"{self._path} is on a file system of the host")
        try:
            with (self._path / "filler").open("ab", buffering=0) as file:
                while True:
                    file.write(bytes(1 << 20))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise

    @contextmanager
    def full(self) -> Iterator[None]:
        """Fills the disk, and frees the space afterwards."""
        self.fill()
        try:
            yield
        finally:
            (self._path / "filler").unlink()

    def close(self) -> None:
        """Unmounts the file system, and leaves a copy of its files for the analysis of a failure."""
        if not self._mounted:
            return
        copy = self._path.with_suffix(".copy")
        shutil.copytree(self._path, copy, ignore=shutil.ignore_patterns("temp-*"))
        # The child process of a killed server may still have a file open.
        namespaces.run("umount", "--no-mtab", "--lazy", self._path)
        copy.replace(self._path)
        self._mounted = False
