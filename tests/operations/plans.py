"""Chooses the planner that the options ask for."""

from dataclasses import replace
from pathlib import Path
from typing import Any

from . import (
    cluster_plan,
    cluster_upgrade,
    durable,
    fault_plan,
    scenes,
    sentinel_plan,
    sentinel_upgrade,
)
from .cluster_config import SHAPES
from .maintenance import FORGET_CONNECTIONS, FULL_DISK, OVERLOAD
from .scenario import Scenario

DEFAULT_SECONDS = {"cluster": 45.0, "sentinel": 70.0}


class Options:
    """The parsed command line. `options.py` describes each option."""

    mode: str
    ours: Path
    upgrade_from: Path | None
    compare_with: Path | None
    scene: list[str] | None
    seed: int
    count: int
    jobs: int
    shape: list[str] | None
    migrations: bool
    maintenance: bool
    durable: bool
    lease: bool
    faults: bool
    setup: list[fault_plan.Setup] | None
    seconds: float | None
    ignore_fsync: list[str] | None
    real_clock: bool
    library: Path | None
    twice: bool
    stop_at_failure: bool
    dir: Path
    keep: bool
    timeline: bool
    verbose: bool


def _full_plan(options: Options, seed: int) -> Scenario[Any]:
    if options.scene:
        return scenes.plan(options.scene[seed % len(options.scene)], seed)
    if options.faults:
        setups = options.setup or fault_plan.SETUPS
        return fault_plan.plan(seed, setups, options.ours, options.upgrade_from, is_real=options.real_clock)
    seconds = options.seconds or DEFAULT_SECONDS[options.mode]
    if options.durable and options.mode == "sentinel":
        return durable.plan_group(seed, options.upgrade_from)
    if options.durable:
        return durable.plan_cluster(seed, options.upgrade_from)
    if options.mode == "sentinel":
        if options.upgrade_from:
            return sentinel_upgrade.plan(seed, options.upgrade_from, has_lease=options.lease)
        return sentinel_plan.plan(seed, seconds, has_lease=options.lease, only_maintenance=options.maintenance)
    shapes = options.shape or list(SHAPES)
    if options.upgrade_from:
        return cluster_upgrade.plan(seed, shapes, options.upgrade_from)
    return cluster_plan.plan(seed, shapes, seconds, migrations=options.migrations, only_maintenance=options.maintenance)


def plan(options: Options, seed: int) -> Scenario[Any]:
    scenario = _full_plan(options, seed)
    # A simulated command takes no time, so nothing can overload a simulated server.
    omitted = (FULL_DISK, FORGET_CONNECTIONS) if options.real_clock else (OVERLOAD,)
    return replace(scenario, actions=[action for action in scenario.actions if action.kind not in omitted])
