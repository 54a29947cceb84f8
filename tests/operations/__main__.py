"""Plays seeded sequences of routine operations on a cluster or a Sentinel group, under client load, against Redstart
and against Redis.

A seed fails if Redstart loses an acknowledged key that Redis keeps, brings back a deleted key, does not recover where
Redis does, is unwritable for over 2 s longer, answers a search query wrongly, or crashes. Exit status: 0 if all seeds
passed, 1 if one failed, 2 if one could compare nothing or a prerequisite is missing.
"""

import argparse
import os
import shlex
import signal
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from types import FrameType
from typing import Any

from . import (
    cluster_plan,
    cluster_upgrade,
    durable,
    firewall,
    namespaces,
    sentinel_plan,
    sentinel_upgrade,
)
from .cluster_config import SHAPES
from .daemon import adopt_daemons
from .runner import Result, Runner, Step
from .scenario import Scenario

DEFAULT_SECONDS = {"cluster": 45.0, "sentinel": 70.0}
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def programs(text: str) -> Path:
    path = Path(text).resolve()
    if not os.access(path / "redis-server", os.X_OK):
        raise argparse.ArgumentTypeError(f"there is no redis-server in {text}")
    return path


def parse_arguments() -> argparse.Namespace:
    # In memory, a busy disk cannot stall an fsync for longer than the node timeout.
    scratch = "/dev/shm" if os.access("/dev/shm", os.W_OK) else tempfile.gettempdir()
    parser = argparse.ArgumentParser(prog="scripts/operations", description=__doc__)
    add = parser.add_argument
    add("--mode", choices=DEFAULT_SECONDS, default="cluster", help="the kind of deployment (%(default)s)")
    add("--ours", type=programs, required=True, metavar="DIR", help="directory of the redis-server under test")
    add("--reference", type=programs, default="/usr/bin", metavar="DIR", help="directory of Redis (%(default)s)")
    add("--upgrade-from", type=programs, metavar="DIR", help="instead, upgrade from this release node by node")
    add("--seed", type=int, default=1, metavar="N", help="the first seed (%(default)s)")
    add("--count", type=int, default=1, metavar="K", help="the number of consecutive seeds (%(default)s)")
    add("--jobs", type=int, default=5, metavar="J", help="seeds that run at once (%(default)s)")
    add("--shape", nargs="+", choices=SHAPES, help="use only these shapes of a cluster")
    add("--migrations", action="store_true", help="only move slots, with faults during atomic slot migration")
    add("--maintenance", action="store_true", help="only maintenance: reboots, disks, firewall, password, and so on")
    add("--durable", action="store_true", help="maintenance with min-replicas-to-ack, in which no write may be lost")
    add("--lease", action="store_true", help="give our sentinels the line `sentinel lease NAME yes`")
    add("--seconds", type=float, help="planned duration of a seed's actions (cluster: 45, sentinel: 70)")
    add("--dir", type=Path, default=scratch, help="where data and logs go (%(default)s)")
    add("--keep", action="store_true", help="keep the logs of seeds that pass, too")
    add("--verbose", action="store_true", help="print the figures of every action")
    options = parser.parse_args()
    if options.seconds is None:
        options.seconds = DEFAULT_SECONDS[options.mode]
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
    if min(options.count, options.jobs, options.seconds) <= 0:
        parser.error("--count, --jobs and --seconds must be positive")
    if options.upgrade_from == options.ours:
        parser.error("--upgrade-from and --ours must be different directories")
    return options


def plan(options: argparse.Namespace, seed: int) -> Scenario[Any]:
    if options.durable and options.mode == "sentinel":
        return durable.plan_group(seed, options.upgrade_from)
    if options.durable:
        return durable.plan_cluster(seed, options.upgrade_from)
    if options.mode == "sentinel":
        lease_programs = options.ours if options.lease else None
        if options.upgrade_from:
            return sentinel_upgrade.plan(seed, options.upgrade_from, lease_programs)
        return sentinel_plan.plan(seed, options.seconds, lease_programs, only_maintenance=options.maintenance)
    shapes = options.shape or list(SHAPES)
    if options.upgrade_from:
        return cluster_upgrade.plan(seed, shapes, options.upgrade_from)
    return cluster_plan.plan(
        seed, shapes, options.seconds, migrations=options.migrations, only_maintenance=options.maintenance
    )


def repeat_command(options: argparse.Namespace, seed: int) -> str:
    words = ["scripts/operations", "--ours", options.ours, "--seed", seed]
    words += ["--upgrade-from", options.upgrade_from] if options.upgrade_from else ["--reference", options.reference]
    if options.shape:
        words += ["--shape", *options.shape]
    if options.mode != "cluster":
        words += ["--mode", options.mode]
    if options.migrations:
        words += ["--migrations"]
    if options.maintenance:
        words += ["--maintenance"]
    if options.durable:
        words += ["--durable"]
    if options.lease:
        words += ["--lease"]
    if options.seconds != DEFAULT_SECONDS[options.mode]:
        words += ["--seconds", options.seconds]
    return shlex.join(map(str, words))


def status(result: Result) -> str:
    if result.failures:
        return "FAILED"
    if not result.compared:
        return "NOTHING COMPARED"
    return "passed, ended early" if result.steps[-1].reference_failed else "passed"


def print_step(step: Step, remark: str = "") -> None:
    print(f"  action {step.number}: {step.title}{remark}")
    for finding in step.findings:
        print(f"    {finding.kind.value}: {finding.detail}")
    print(f"    ours:      {step.ours.figures()}")
    if step.reference:
        print(f"    reference: {step.reference.figures()}")
    print(f"    machine:   load average {step.load_average:.0f} on {os.cpu_count()} processors")
    if step.logs.exists():
        print(f"    logs:      {step.logs}")


def print_result(options: argparse.Namespace, seed: int, scenario: Scenario[Any], result: Result) -> None:
    progress = f"{len(result.compared)} of {len(scenario.actions)} actions in {result.seconds:.0f} s"
    print(f"seed {seed} ({scenario.description}; {scenario.features}): {status(result)}, {progress}")
    for step in result.steps:
        if step in result.unconfirmed:
            print_step(step, ": not counted, since a replay did not show it again")
        elif step.reference_failed and step not in result.failures:
            print_step(step, ": the reference did not recover, so the seed ends here")
        elif options.verbose and step not in result.failures:
            print_step(step)
    for step in result.failures:
        print_step(step, ": FAILED")
    if status(result) != "passed":
        print(f"  repeat with: {repeat_command(options, seed)}")
    elif options.keep:
        print(f"  logs: {result.steps[0].logs}")
    sys.stdout.flush()


def print_summary(results: dict[int, Result], seconds: float) -> None:
    kinds = Counter(step.kind for result in results.values() for step in result.compared)
    print(f"\n{kinds.total()} actions compared in {seconds:.0f} s:")
    for kind, count in sorted(kinds.items()):
        print(f"{count:6} {kind}")
    if unconfirmed := sum(len(result.unconfirmed) for result in results.values()):
        print(f"longer outages that a replay did not confirm: {unconfirmed}")
    for name in sorted({status(result) for result in results.values()}):
        seeds = sorted(seed for seed, result in results.items() if status(result) == name)
        listing = "" if name == "passed" else f" ({', '.join(map(str, seeds))})"
        print(f"{name}: {len(seeds)} of {len(results)} seeds{listing}")


def main() -> int:
    options = parse_arguments()
    try:
        namespaces.enter()
    except OSError as reason:
        print(f"scripts/operations: {reason}", file=sys.stderr)
        return 2
    firewall.install()
    adopt_daemons()
    reference = None if options.upgrade_from or options.durable else options.reference
    runner = Runner(options.ours, reference, options.dir, keep=options.keep)

    def abort(number: int, _frame: FrameType | None) -> None:
        for other in SIGNALS:
            signal.signal(other, signal.SIG_IGN)
        runner.abort()
        os._exit(128 + number)

    for number in SIGNALS:
        signal.signal(number, abort)
    started = time.monotonic()
    scenarios = {seed: plan(options, seed) for seed in range(options.seed, options.seed + options.count)}
    results: dict[int, Result] = {}
    with ThreadPoolExecutor(options.jobs) as pool:
        seeds = {pool.submit(runner.run, seed, scenario): seed for seed, scenario in scenarios.items()}
        try:
            for future in as_completed(seeds):
                seed = seeds[future]
                if error := future.exception():
                    error.add_note(f"The test itself failed. Repeat with: {repeat_command(options, seed)}")
                results[seed] = future.result()
                print_result(options, seed, scenarios[seed], results[seed])
        finally:
            pool.shutdown(cancel_futures=True)
    print_summary(results, time.monotonic() - started)
    if any(result.failures for result in results.values()):
        return 1
    return 0 if all(result.compared for result in results.values()) else 2


if __name__ == "__main__":
    sys.exit(main())
