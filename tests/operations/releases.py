"""What the test must know about a build of the server. It is determined once, before the seeds run."""

import subprocess
from pathlib import Path
from typing import NamedTuple

import production_conf


class Release(NamedTuple):
    is_redstart: bool
    has_cluster_secret: bool
    # Its sentinels do not promote a replica that has started empty.
    excludes_empty_replicas: bool
    # The directives that give it the settings of conf/production.conf.
    production_directives: dict[str, str]


def inspect(programs: Path) -> Release:
    server = programs / "redis-server"
    is_redstart = "redstart" in subprocess.check_output([server, "--version"], text=True).lower()
    # The version cannot tell, because a development build has the number of the last release.
    code = server.read_bytes() if is_redstart else b""
    has_cluster_secret, excludes_empty_replicas = b"cluster-secret" in code, b"is empty and may lack" in code
    return Release(is_redstart, has_cluster_secret, excludes_empty_replicas, production_conf.directives(server))
