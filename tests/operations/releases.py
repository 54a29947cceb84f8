"""What the test must know about a build of the server. It is determined once, before the seeds run."""

import re
import subprocess
from pathlib import Path
from typing import NamedTuple

import production_conf


class Release(NamedTuple):
    is_redstart: bool
    has_cluster_secret: bool
    # A master that restarts with older data yields to its replicas, and sentinels promote no replica that has started empty.
    prefers_newer_data: bool
    # The directives that give it the settings of conf/production.conf.
    production_directives: dict[str, str]


def inspect(programs: Path) -> Release:
    server = programs / "redis-server"
    version = subprocess.check_output([server, "--version"], text=True).lower()
    is_redstart = "redstart" in version
    prefers_newer_data = is_redstart and not re.search(r"redstart-0\.[0-7]\.", version)
    # Only the code shows this feature, because a development build has the number of the last release.
    has_cluster_secret = is_redstart and b"cluster-secret" in server.read_bytes()
    return Release(is_redstart, has_cluster_secret, prefers_newer_data, production_conf.directives(server))
