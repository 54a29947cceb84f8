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
    # Its master serves nothing if it has restarted with older data than a replica.
    yields_to_replicas: bool
    # The directives that give it the settings of conf/production.conf.
    production_directives: dict[str, str]


def inspect(programs: Path) -> Release:
    server = programs / "redis-server"
    is_redstart = "redstart" in subprocess.check_output([server, "--version"], text=True).lower()
    # The version cannot tell, because a development build has the number of the last release.
    code = server.read_bytes() if is_redstart else b""
    return Release(
        is_redstart=is_redstart,
        has_cluster_secret=b"cluster-secret" in code,
        excludes_empty_replicas=b"is empty and may lack" in code,
        yields_to_replicas=b"older data than one of its replicas" in code,
        production_directives=production_conf.directives(server),
    )
