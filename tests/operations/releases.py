"""What the test must know about a build of the server. It is determined once, before the seeds run."""

import subprocess
from pathlib import Path
from typing import NamedTuple

import production_conf


class Release(NamedTuple):
    is_redstart: bool
    # The directives that give it the settings of conf/production.conf.
    production_directives: dict[str, str]


def inspect(programs: Path) -> Release:
    server = programs / "redis-server"
    version = subprocess.check_output([server, "--version"], text=True).lower()
    return Release("redstart" in version, production_conf.directives(server))
