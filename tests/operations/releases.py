"""What the test must know about a build of the server. It is determined once, before the seeds run."""

import subprocess
from pathlib import Path
from typing import NamedTuple

import production_conf


class Release(NamedTuple):
    is_redstart: bool
    has_cluster_secret: bool
    # The directives that give it the settings of conf/production.conf.
    production_directives: dict[str, str]


def inspect(programs: Path) -> Release:
    server = programs / "redis-server"
    is_redstart = "redstart" in subprocess.check_output([server, "--version"], text=True).lower()
    # The version cannot tell, because a development build has the number of the last release.
    has_cluster_secret = is_redstart and b"cluster-secret" in server.read_bytes()
    return Release(is_redstart, has_cluster_secret, production_conf.directives(server))
