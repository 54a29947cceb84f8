"""A file system of one machine, with the data directory of its server."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from . import simulator


class Disk:
    """On the real clock it is a plain directory."""

    def __init__(self, path: Path, machine: int) -> None:
        if simulator.is_active():
            self.path = simulator.add_disk(path.name, machine)
        else:
            self.path = path
            path.mkdir()
        self.data = self.path / "data"

    def fill(self) -> None:
        simulator.set_disk_full(self.path, is_full=True)

    @contextmanager
    def full(self) -> Iterator[None]:
        """Fills the disk, and frees the space afterwards."""
        self.fill()
        try:
            yield
        finally:
            simulator.set_disk_full(self.path, is_full=False)
