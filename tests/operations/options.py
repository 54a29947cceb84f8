"""The command line of scripts/operations."""

import argparse
import os
import shlex
import tempfile
from pathlib import Path

from .cluster_config import SHAPES
from .fault_plan import SETUPS
from .measures import FEWEST_RUNS
from .plans import DEFAULT_SECONDS, Options
from .scenes import SCENES

# The options that determine what a seed does, besides --ours and --seed.
REPEATED = (
    "mode",
    "faults",
    "setup",
    "scene",
    "upgrade_from",
    "shape",
    "migrations",
    "maintenance",
    "durable",
    "lease",
    "seconds",
    "ignore_fsync",
    "real_clock",
    "library",
    "twice",
)


def _programs(text: str) -> Path:
    path = Path(text).resolve()
    if not os.access(path / "redis-server", os.X_OK):
        raise argparse.ArgumentTypeError(f"there is no redis-server in {text}")
    return path


def _file(text: str) -> Path:
    if not Path(text).is_file():
        raise argparse.ArgumentTypeError(f"{text} is not a file")
    return Path(text).resolve()


def _directory(text: str) -> Path:
    if not Path(text).is_dir():
        raise argparse.ArgumentTypeError(f"{text} is not a directory")
    return Path(text).resolve()


def _parser(description: str | None) -> argparse.ArgumentParser:
    # On the real clock, a busy disk could stall an fsync for longer than the node timeout.
    scratch = "/dev/shm" if os.access("/dev/shm", os.W_OK) else tempfile.gettempdir()
    processors = len(os.sched_getaffinity(0))
    parser = argparse.ArgumentParser(prog="scripts/operations", description=description)
    add = parser.add_argument
    add("--mode", choices=DEFAULT_SECONDS, default="cluster", help="the kind of deployment (%(default)s)")
    add("--ours", type=_programs, required=True, metavar="DIR", help="directory of the redis-server under test")
    add("--upgrade-from", type=_programs, metavar="DIR", help="instead, upgrade from this release node by node")
    add("--compare-with", type=_programs, metavar="DIR", help="instead, fail if --ours is clearly worse than this build")
    add("--scene", nargs="+", choices=SCENES, metavar="NAME", help="play only these scenes of the comparison: %(choices)s")
    add("--seed", type=int, default=1, metavar="N", help="the first seed (%(default)s)")
    add("--count", type=int, default=1, metavar="K", help="the number of consecutive seeds (%(default)s)")
    add("--jobs", type=int, default=processors, metavar="J", help="seeds that run at once (%(default)s)")
    add("--faults", action="store_true", help="overlap random faults of networks, disks, power and processes")
    add("--setup", nargs="+", choices=SETUPS, help="with --faults, use only these setups")
    add("--shape", nargs="+", choices=SHAPES, help="use only these shapes of a cluster")
    add("--migrations", action="store_true", help="only move slots, with faults during atomic slot migration")
    add("--maintenance", action="store_true", help="only maintenance: reboots, disks, firewall, password, and so on")
    add("--durable", action="store_true", help="maintenance with min-replicas-to-ack, in which no write may be lost")
    add("--lease", action="store_true", help="give our sentinels the line `sentinel lease NAME yes`")
    add("--seconds", type=float, help="planned duration of a seed's actions (cluster: 45, sentinel: 70)")
    add("--ignore-fsync", action="append", metavar="PATTERN", help="make fsync do nothing for files with such a name")
    add("--real-clock", action="store_true", help="run without the simulator, and omit the actions that need it")
    add("--library", type=_file, metavar="PATH", help="use this build of the simulator instead of building it")
    add("--twice", action="store_true", help="run each seed twice, and fail if the traces differ")
    add("--stop-at-failure", action="store_true", help="start no further seed after one has failed")
    add("--dir", type=_directory, default=scratch, help="where data and logs go (%(default)s)")
    add("--keep", action="store_true", help="keep the logs of seeds that pass, too")
    add("--timeline", action="store_true", help="print the actions and the logs of all servers, merged by time")
    add("--verbose", action="store_true", help="print the figures of every action, and each seed's trace")
    return parser


def parse(description: str | None) -> Options:
    parser = _parser(description)
    options = parser.parse_args(namespace=Options())
    planning = (options.shape, options.migrations, options.maintenance, options.durable, options.lease, options.seconds)
    if options.faults and (any(planning) or options.mode != "cluster"):
        parser.error("--faults excludes --mode, --shape, --migrations, --maintenance, --durable, --lease and --seconds")
    others = (*planning, options.upgrade_from, options.real_clock, options.mode != "cluster")
    if ((options.compare_with or options.scene) and any(others)) or (options.scene and options.faults):
        parser.error("--compare-with and --scene exclude the options that choose other plans, and --real-clock")
    if options.compare_with and (options.count < FEWEST_RUNS or options.twice):
        parser.error(f"--compare-with needs a --count of at least {FEWEST_RUNS}, and excludes --twice")
    if options.setup and not options.faults:
        parser.error("--setup needs --faults")
    if options.shape and options.mode != "cluster":
        parser.error("--shape needs --mode cluster")
    if options.migrations and (options.mode != "cluster" or options.upgrade_from):
        parser.error("--migrations needs --mode cluster and excludes --upgrade-from")
    if options.maintenance and (options.migrations or options.upgrade_from):
        parser.error("--maintenance excludes --migrations and --upgrade-from")
    if options.durable and (options.shape or options.migrations or options.maintenance or options.lease):
        parser.error("--durable excludes --shape, --migrations, --maintenance and --lease")
    if options.lease and options.mode != "sentinel":
        parser.error("--lease needs --mode sentinel")
    if options.real_clock and (options.twice or options.ignore_fsync or options.library):
        parser.error("--real-clock excludes --twice, --ignore-fsync and --library")
    if min(options.count, options.jobs) <= 0 or (options.seconds is not None and options.seconds <= 0):
        parser.error("--count, --jobs and --seconds must be positive")
    if options.seed < 0:
        parser.error("--seed must not be negative")
    if options.upgrade_from == options.ours:
        parser.error("--upgrade-from and --ours must be different directories")
    return options


def repeat_command(options: Options, seed: int) -> str:
    parser = _parser(None)
    words = ["scripts/operations", "--ours", options.ours, "--seed", seed]
    for name in REPEATED:
        flag, value = f"--{name.replace('_', '-')}", getattr(options, name)
        if value == parser.get_default(name):
            continue
        if name == "ignore_fsync":
            words += [f"{flag}={pattern}" for pattern in value]
        elif isinstance(value, list):
            words += [flag, *value]
        else:
            words += [flag] if value is True else [flag, value]
    return shlex.join(map(str, words))
