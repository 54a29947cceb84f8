"""Runs a program under the SystemCallFilter= lines of a systemd unit: filtered.py UNIT PROGRAM ARGUMENTS...

A disallowed system call kills the program with SIGSYS, regardless of SystemCallErrorNumber=, so that a test detects it.
Exits with 99 if this machine lacks libseccomp, systemd-analyze or permission to install a filter.
"""

import ctypes
import os
import subprocess
import sys

KILL_PROCESS, ALLOW = 0x80000000, 0x7FFF0000


def calls(group):
    """Returns the system call names in a group such as @system-service, including those of nested groups."""
    shown = subprocess.run(["systemd-analyze", "syscall-filter", group], capture_output=True, text=True, check=True)
    names = set()
    for word in (line.strip() for line in shown.stdout.splitlines()[1:]):
        if word.startswith("@"):
            names |= calls(word)
        elif word and not word.startswith("#"):
            names.add(word)
    return names


def allowed(unit):
    names = calls("@default")
    with open(unit) as lines:
        filters = [line.strip().partition("=")[2] for line in lines if line.startswith("SystemCallFilter=")]
    assert filters, f"{unit} has no filter"
    for words in filters:
        named = set().union(*(calls(word) if word.startswith("@") else {word} for word in words.lstrip("~ ").split()))
        names = names - named if words.startswith("~") else names | named
    return names


def main():
    unit, *command = sys.argv[1:]
    try:
        names = allowed(unit)
        seccomp = ctypes.CDLL("libseccomp.so.2")
    except (OSError, subprocess.CalledProcessError):
        sys.exit(99)
    seccomp.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(seccomp.seccomp_init(KILL_PROCESS))
    for name in names:
        number = seccomp.seccomp_syscall_resolve_name(name.encode())
        # A negative number means that this architecture does not have the system call.
        if number >= 0 and seccomp.seccomp_rule_add(rules, ALLOW, number, 0):
            sys.exit(99)
    if seccomp.seccomp_load(rules):
        sys.exit(99)
    os.execvp(command[0], command)


main()
