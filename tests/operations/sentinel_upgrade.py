"""Scenarios that upgrade a Sentinel group of an older release one machine at a time, with the same files."""

import random
from dataclasses import replace
from functools import partial
from pathlib import Path

from .outages import Outage, sentinel_limits
from .scenario import Action, Scenario
from .sentinel import Comeback, Group
from .sentinel_actions import lose_master
from .sentinel_plan import choose_settings

MACHINES = 3
# Time for new sentinels to grant a lease, so that the upgrade meets its file.
FIRST_REST_SECONDS = 5.0


def upgrade_machine(group: Group, choice: int, *, hand_over: bool, master_last: bool) -> None:
    """Restarts an old server and an old sentinel with the new program. No acknowledged write may be lost."""
    programs = group.fleet.programs
    old = [server for server in group.servers if server.programs != programs]
    if master_last:
        old = [server for server in old if server is not group.master] or old
    server = old[choice % len(old)]
    sentinel = next(sentinel for sentinel in group.sentinels if sentinel.programs != programs)
    expected = Outage.NONE if server is not group.master else Outage.HANDOVER if hand_over else Outage.RESTART
    group.load.phase(f"upgrade of {server} and {sentinel}", expected)
    group.load.burst()
    if hand_over and server is group.master:
        group.command_failover(group.sentinels[choice % MACHINES])
        group.await_successor(server)
    group.interrupt([sentinel, server], "stop")
    for node in (server, sentinel):
        node.programs = programs
        group.bring_back(node, Comeback())
    group.settle()
    group.hold()


def plan(seed: int, old_programs: Path, *, has_lease: bool) -> Scenario[Group]:
    rng = random.Random(seed)
    settings = replace(choose_settings(seed, rng, has_lease=has_lease), replicas=MACHINES - 1, sentinels=MACHINES)
    # A master that restarts without handing over has only its files.
    hand_over = not settings.keeps_data("stop") or rng.random() < 0.6
    master_last = rng.random() < 0.5
    kind = "upgrade with failover" if hand_over else "upgrade by restart"
    actions: list[Action[Group]] = []
    for _ in range(MACHINES):
        play = partial(upgrade_machine, choice=rng.randrange(1000), hand_over=hand_over, master_last=master_last)
        actions.append(Action(kind, f"master_last={master_last}", play, 0.0 if actions else FIRST_REST_SECONDS))
    kill = partial(lose_master, fault="kill", sentinels=[], asked=None, comeback=Comeback())
    if rng.random() < 0.5:
        actions.insert(rng.randrange(1, MACHINES), Action("kill master, mixed versions", "", kill))
    actions.append(Action("kill master, upgraded", "", kill))
    deploy = partial(Group, settings=settings, programs=old_programs)
    return Scenario(f"{settings}, {kind}", settings.features, deploy, actions, sentinel_limits(settings.down_after))
