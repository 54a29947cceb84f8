"""Turns a seed into a Sentinel group and a sequence of actions. The plan never depends on what the servers do."""

import random
from collections.abc import Callable, Sequence
from functools import partial
from typing import Concatenate, ParamSpec

from . import sentinel_actions as actions
from . import sentinel_maintenance as maintenance
from .features import draw_features
from .maintenance import FORGET_CONNECTIONS, FULL_DISK
from .nodes import Fault
from .outages import sentinel_limits
from .scenario import Action, Scenario
from .sentinel import Comeback, Group
from .sentinel_actions import Absent
from .sentinel_config import QUORUM, Persistence, Settings

PERSISTENCE: tuple[Persistence, ...] = ("no persistence", "RDB", "AOF")
EXITS: tuple[Fault, ...] = ("stop", "kill")
UNCHANGED = Comeback()
GENERATED = (Comeback("generated"), Comeback("generated", wiped=True))
ORIGINAL = (Comeback("original"), Comeback("original", wiped=True))
MOVED = (Comeback("generated", new_address=True), Comeback("generated", wiped=True, new_address=True))
COMEBACKS = (UNCHANGED, UNCHANGED, *GENERATED, *ORIGINAL, *MOVED)
# A server that moves with its rewritten file may name no master, and then no sentinel finds it.
SENTINEL_COMEBACKS = (*COMEBACKS, Comeback(new_address=True))

P = ParamSpec("P")


def choose_settings(seed: int, rng: random.Random, *, has_lease: bool) -> Settings:
    """Consecutive seeds go through all combinations of persistence, host names and periods."""
    default_periods = seed % 5 == 0
    return Settings(
        replicas=rng.choice((1, 2, 2, 2)),
        sentinels=rng.choice((3, 3, 3, 5)),
        persistence=PERSISTENCE[seed % 3],
        host_names=seed % 2 == 0,
        # With 4 s, a needless wait for that time exceeds the limits of an outage.
        down_after=4 if default_periods else rng.choice((2, 2, 4)),
        default_periods=default_periods,
        has_lease=has_lease,
        deletes_sync_files=rng.random() < 0.5,
        features=draw_features(seed),
    )


class Planner:
    """Each of the methods in `extend` appends one action if the group can recover from it."""

    def __init__(self, rng: random.Random, settings: Settings) -> None:
        self.actions: list[Action[Group]] = []
        # An estimate of how long the actions take.
        self.seconds = 0.0
        self._rng = rng
        self._settings = settings
        self._replicas = settings.replicas
        self._sentinels = settings.sentinels
        # The most former sentinels that a sentinel may remember. They count when a majority is computed.
        self._former = 0
        self._pending_maintenance: list[Callable[[], None]] = []

    def extend(self) -> None:
        weights = {
            self._failover: 2,
            self._stop_hook: 4,
            self._lose_master: 6,
            self._failover_of_dead_master: 3,
            self._restart_master: 2,
            self._restart_promoted_master: 3,
            self._restart_replicas: 2,
            self._restart_sentinels: 3,
            self._restart_machines: 2,
            self._roll_sentinels: 2,
            self._roll_machines: 3,
            self._power_cut: 5,
            self._reset: 2 + 2 * self._former,
            self._monitor_again: 3,
            self._scale: 4,
            self._scale_to_one: 1,
            self._fill_disk: 3,
            self._move_directory: 2,
            self._forget_connections: 2,
            self._change_password: 3,
        }
        self._rng.choices(list(weights), list(weights.values()))[0]()

    def extend_with_maintenance(self) -> None:
        """Goes through what happens to a deployment in a year, in random order, before it repeats an operation."""
        if not self._pending_maintenance:
            self._pending_maintenance = [
                self._roll_machines,
                self._power_cut,
                self._lose_master,
                self._scale,
                self._fill_disk,
                self._move_directory,
                self._forget_connections,
                self._change_password,
            ]
            self._rng.shuffle(self._pending_maintenance)
        self._pending_maintenance.pop()()

    def _append(
        self,
        kind: str,
        waits: tuple[float, float],
        play: Callable[Concatenate[Group, P], None],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> None:
        """`waits` is how often the action waits for a member to count as down, and how often for the group to settle."""
        rest = self._rng.choice((0.0, 0.0, 0.5, 1.5))
        details = ", ".join(f"{name}={value}" for name, value in kwargs.items())
        self.actions.append(Action(kind, details, lambda group: play(group, *args, **kwargs), rest))
        settling = 11 if self._settings.default_periods else 3
        self.seconds += rest + waits[0] * (self._settings.down_after + 1.5) + waits[1] * settling

    def _can_elect(self, absent: int) -> bool:
        return self._sentinels - absent >= max(QUORUM, (self._sentinels + self._former) // 2 + 1)

    def _comeback(self, sentinels: int, choices: Sequence[Comeback] = COMEBACKS) -> Comeback:
        """Chooses how members return, among them this number of sentinels that are down together."""
        # Several sentinels with their original files could agree on a former master.
        comeback = self._rng.choice([choice for choice in choices if sentinels < 2 or choice not in ORIGINAL])
        self._former += sentinels * (comeback.wiped and comeback.new_address)
        return comeback

    def _sentinel(self) -> int:
        return self._rng.randrange(self._sentinels)

    def _shuffled(self, count: int) -> list[int]:
        return self._rng.sample(range(count), count)

    def _some(self, count: int) -> list[int]:
        return self._shuffled(count)[: self._rng.choice((1, 2, count))]

    def _failover(self) -> None:
        self._append("FAILOVER", (0, 1.5), actions.failover, sentinel=self._sentinel())

    def _stop_hook(self) -> None:
        asked, stopped = self._sentinel(), self._sentinel()
        if asked != stopped or self._can_elect(1):
            waits, comeback = (asked == stopped, 1.5), self._comeback(1)
            self._append("FAILOVER, SIGTERM", waits, actions.stop_hook, asked=asked, stopped=stopped, comeback=comeback)

    def _lose_master(self) -> None:
        fault: Fault = self._rng.choice(("stop", "stop", "kill", "kill", "freeze"))
        lost = [self._sentinel()] if fault != "freeze" and self._rng.random() < 0.5 else []
        if self._can_elect(len(lost)):
            comeback = UNCHANGED if fault == "freeze" else self._comeback(len(lost))
            kind, play = f"{fault} master", actions.lose_master
            self._append(kind, (1, 1), play, fault=fault, sentinels=lost, asked=None, comeback=comeback)

    def _failover_of_dead_master(self) -> None:
        asked, *others = self._shuffled(self._sentinels)
        lost = others[: self._rng.choice((0, 1, len(others)))]
        kind, play, comeback = "FAILOVER, master dead", actions.lose_master, self._comeback(len(lost))
        self._append(kind, (0, 1.5), play, fault="kill", sentinels=lost, asked=asked, comeback=comeback)

    def _restart_master(self) -> None:
        fault, comeback = self._rng.choice(EXITS), self._rng.choice((UNCHANGED, UNCHANGED, *GENERATED))
        self._append("restart master", (0, 1), actions.restart_master, fault=fault, comeback=comeback)

    def _restart_promoted_master(self) -> None:
        # With the default periods, Redis notices the role so late that it may find all replicas too old.
        if not self._settings.default_periods and self._can_elect(0):
            fault, wiped = self._rng.choice(EXITS), self._rng.random() < 0.7
            play = actions.restart_promoted_master
            self._append("restart master with old replicaof", (1, 3), play, fault=fault, wiped=wiped)

    def _restart_others(self, kind: str, replicas: list[int], sentinels: list[int]) -> None:
        fault, hold = self._rng.choice(EXITS), self._rng.random() < 0.6
        comeback = self._comeback(len(sentinels), COMEBACKS if replicas else SENTINEL_COMEBACKS)
        replicas, play = [index + 1 for index in replicas], actions.restart_others
        self._append(
            kind, (hold, 1), play, replicas=replicas, sentinels=sentinels, fault=fault, hold=hold, comeback=comeback
        )

    def _restart_replicas(self) -> None:
        self._restart_others("restart replicas", self._some(self._replicas), [])

    def _restart_sentinels(self) -> None:
        self._restart_others("restart sentinels", [], self._some(self._sentinels))

    def _restart_machines(self) -> None:
        replicas = self._some(self._replicas)
        self._restart_others("restart machines", replicas, self._shuffled(self._sentinels)[: len(replicas)])

    def _roll(self, count: int, choices: Sequence[Comeback]) -> tuple[list[int], Comeback]:
        """Chooses the order and the comeback of a rolling restart."""
        comeback = self._rng.choice(choices)
        self._former += count * (comeback.wiped and comeback.new_address)
        return self._shuffled(count), comeback

    def _roll_sentinels(self) -> None:
        order, comeback = self._roll(self._sentinels, SENTINEL_COMEBACKS)
        waits, fault = (1, 0.4 * len(order)), self._rng.choice(EXITS)
        self._append("roll sentinels", waits, actions.roll_sentinels, order=order, fault=fault, comeback=comeback)

    def _roll_machines(self) -> None:
        order, comeback = self._roll(1 + self._replicas, COMEBACKS)
        waits, reboot = (0, 1 + len(order)), self._rng.random() < 0.5
        self._append("roll machines", waits, actions.roll_machines, order=order, comeback=comeback, reboot=reboot)

    def _power_cut(self) -> None:
        absent: Absent = self._rng.choice(("none", "none", "master", "master", "replica"))
        if absent == "master" and not self._can_elect(1):
            return
        # Sentinels with new files know no replica until they have reached the master.
        comeback = UNCHANGED if absent == "master" else self._rng.choice((UNCHANGED, UNCHANGED, *GENERATED))
        if comeback != UNCHANGED:
            self._former = 0
        fault: Fault = self._rng.choice(("stop", "kill", "kill"))
        order, waits = self._shuffled(1 + self._replicas + self._sentinels), (absent == "master", 1.5)
        self._append("power cut", waits, actions.power_cut, fault=fault, order=order, absent=absent, comeback=comeback)

    def _reset(self) -> None:
        at_once = self._rng.random() < 0.5
        self._former = 0
        self._append("RESET", (0, 0.5 if at_once else 0.4 * self._sentinels), actions.reset, at_once=at_once)

    def _monitor_again(self) -> None:
        sentinels, hold = self._some(self._sentinels), self._rng.random() < 0.5
        self._append("REMOVE, MONITOR", (hold, 0.5), actions.monitor_again, sentinels=sentinels, hold=hold)

    def _scale(self) -> None:
        replicas, sentinels = self._rng.randint(1, 3), self._rng.choice((2, 3, 3, 4, 5))
        if (replicas, sentinels) != (self._replicas, self._sentinels):
            waits, fault = (replicas < self._replicas or sentinels < self._sentinels, 0.7), self._rng.choice(EXITS)
            self._former += max(0, self._sentinels - sentinels)
            self._replicas, self._sentinels = replicas, sentinels
            self._append("scale", waits, actions.scale, replicas=replicas, sentinels=sentinels, fault=fault)

    def _scale_to_one(self) -> None:
        self._former = 0
        self._append("scale to one machine and back", (1, 1.5), actions.scale_to_one)

    def _fill_disk(self) -> None:
        if self._settings.persistence != "no persistence" and self._can_elect(0):
            self._append(FULL_DISK, (1, 1), maintenance.fill_disk, server=self._rng.choice((0, 1)))

    def _move_directory(self) -> None:
        self._append("move directory", (0, 1), maintenance.move_directory, server=self._rng.choice((0, 1)))

    def _forget_connections(self) -> None:
        # A Redis sentinel does not replace a connection that is less than 15 s old.
        self._append(FORGET_CONNECTIONS, (3, 0.5), maintenance.forget_connections, sentinel=self._sentinel())

    def _change_password(self) -> None:
        if self._settings.features.password:
            order = self._shuffled(1 + self._replicas)
            self._append("change password", (0, 1), maintenance.change_password, order=order)


def plan(seed: int, seconds: float, *, has_lease: bool, only_maintenance: bool) -> Scenario[Group]:
    """Returns actions for about that many seconds. A shorter plan is a prefix of a longer one."""
    rng = random.Random(seed)
    settings = choose_settings(seed, rng, has_lease=has_lease)
    planner = Planner(rng, settings)
    while planner.seconds < seconds:
        (planner.extend_with_maintenance if only_maintenance else planner.extend)()
    deploy = partial(Group, settings=settings)
    # The last action has exceeded the time.
    planned = planner.actions[:-1] or planner.actions
    return Scenario(str(settings), settings.features, deploy, planned, sentinel_limits(settings.down_after))
