"""Gives the test its own network and mount namespaces, so that its firewall rules and mounts end with it."""

import ctypes
import os
import shutil
import subprocess
from pathlib import Path

CLONE_NEWNS = 0x00020000
CLONE_NEWUSER = 0x10000000
CLONE_NEWNET = 0x40000000
# The programs that the test runs, with their Debian packages.
TOOLS = {"ip": "iproute2", "ss": "iproute2", "nft": "nftables", "mount": "mount", "unshare": "util-linux"}

_entered = False


def enter() -> None:
    """Moves this process into new namespaces, or raises OSError. Must be called before any thread starts."""
    global _entered
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    for tool, package in TOOLS.items():
        if not shutil.which(tool):
            raise OSError(f"{tool} is missing; install the package {package}")
    user, group = os.geteuid(), os.getegid()
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS | CLONE_NEWNET | (CLONE_NEWUSER if user else 0)):
        raise OSError(f"cannot create namespaces ({os.strerror(ctypes.get_errno())}); run the test as root")
    if user:
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"0 {user} 1")
        Path("/proc/self/gid_map").write_text(f"0 {group} 1")
    _entered = True
    run("mount", "--make-rprivate", "/")
    run("ip", "link", "set", "lo", "up")


def run(*command: str | Path, stdin: str = "") -> str:
    """Runs a command that must not affect the host, and returns its output."""
    if not _entered:
        raise RuntimeError(f"{command[0]} may run only in the test's own namespaces")
    return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, text=True, check=True).stdout


def with_boot_id(file: Path, command: list[str]) -> list[str]:
    """Returns a command line that runs `command` with the contents of `file` as the kernel's boot ID."""
    script = 'mount --no-mtab --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"'
    return ["unshare", "--mount", "sh", "-c", script, str(file), *command]
