"""Plays one scenario on both sides in lockstep, so that both see the same load on the machine."""

import os
import shutil
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from typing import Generic

from .compression import require_compressed_values
from .maintenance import FULL_DISK
from .metrics import require_metrics
from .nodes import Fleet
from .scenario import Action, D, Scenario
from .search import Search
from .verdict import Finding, Kind, Outcome, judge
from .waiting import Stuck


@dataclass(frozen=True)
class Step:
    """One action as it went on both sides. Number 0 is the setup."""

    number: int
    kind: str
    title: str
    ours: Outcome
    reference: Outcome | None
    findings: list[Finding]
    logs: Path
    # Helps to tell a starved machine from a slow server.
    load_average: float = field(default_factory=lambda: os.getloadavg()[0])

    @property
    def reference_failed(self) -> bool:
        return self.reference is not None and not self.reference.completed

    @property
    def only_slow(self) -> bool:
        return bool(self.findings) and all(finding.kind is Kind.SLOW for finding in self.findings)

    @property
    def fatal(self) -> bool:
        return bool(self.findings) and not self.only_slow


@dataclass
class Result:
    steps: list[Step]
    failures: list[Step]
    # Longer outages that did not occur again when the seed was replayed.
    unconfirmed: list[Step]
    seconds: float

    @property
    def compared(self) -> list[Step]:
        return [step for step in self.steps[1:] if not step.reference_failed]


class Side(Generic[D]):
    def __init__(self, scenario: Scenario[D], fleet: Fleet) -> None:
        self._fleet = fleet
        self._deployment = deployment = scenario.deploy(fleet)
        self._clients = deployment.new_clients()
        search = Search(fleet, deployment.load, self._clients, deployment.limit, is_cluster=deployment.is_cluster)
        self._search = search if fleet.has_search else None

    def close(self) -> None:
        self._deployment.load.stop()
        for client in self._clients:
            client.close()

    def play(self, number: int, action: Action[D]) -> Outcome:
        deployment, load = self._deployment, self._deployment.load
        outcome = Outcome()
        self._fleet.log(f"== action {number}: {action}")
        try:
            time.sleep(action.rest)
            with self._search.querying() if self._search else nullcontext():
                action.play(deployment)
                deployment.settle()
                load.await_service()
                outcome.phases = load.take_phases()
            outcome.audits = load.audit()
            if self._search:
                outcome.answers = self._search.check(deployment.data_servers(), outcome.audits)
            if self._fleet.features.compression:
                require_compressed_values(self._fleet, self._clients, deployment.limit)
            require_metrics(self._fleet, deployment.limit)
            load.restock()
        except Stuck as error:
            outcome.stuck = str(error)
            outcome.phases += load.take_phases()
            self._fleet.log(deployment.describe())
        outcome.crashes = self._fleet.crashes()
        self._fleet.log(outcome.figures())
        return outcome


def _set_up(deployment: D) -> None:
    deployment.form()
    deployment.load.restock()
    deployment.load.start()


class Runner:
    """Runs scenarios, from any number of threads."""

    def __init__(self, ours: Path, reference: Path | None, directory: Path, *, keep: bool) -> None:
        self._programs = {"ours": ours} | ({"reference": reference} if reference else {})
        self._directory = directory
        self._keep = keep
        self._fleets: list[Fleet] = []
        self._lock = threading.Lock()

    def abort(self) -> None:
        """Kills all servers. No further run starts."""
        self._lock.acquire()
        for fleet in self._fleets:
            fleet.kill_all()

    def run(self, seed: int, scenario: Scenario[D]) -> Result:
        """Plays a seed. Redis' own election times vary by more than the margin, so a longer outage counts only if
        a replay shows it in the same action again. All other findings count at once."""
        started = time.monotonic()
        steps = self._play(seed, scenario, len(scenario.actions))
        slow = [step for step in steps if step.only_slow]
        replay = self._play(seed, scenario, slow[-1].number) if slow and not steps[-1].fatal else []
        cleared = {step.number for step in replay if not step.findings and not step.reference_failed}
        failures = [step for step in slow if step.number not in cleared]
        failures += [step for step in steps + replay if step.fatal]
        unconfirmed = [step for step in slow if step.number in cleared]
        return Result(steps, failures, unconfirmed, time.monotonic() - started)

    def _play(self, seed: int, scenario: Scenario[D], count: int) -> list[Step]:
        steps: list[Step] = []
        small_disks = any(action.kind == FULL_DISK for action in scenario.actions)
        with ExitStack() as stack:
            with self._lock:
                logs = Path(tempfile.mkdtemp(prefix=f"operations-{seed}-", dir=self._directory))
                fleets = [
                    stack.enter_context(closing(Fleet(logs / name, path, scenario.features, small_disks=small_disks)))
                    for name, path in self._programs.items()
                ]
                self._fleets += fleets
            sides = [stack.enter_context(closing(Side(scenario, fleet))) for fleet in fleets]
            pool = stack.enter_context(ThreadPoolExecutor(len(sides)))
            setup: Action[D] = Action("setup", "", _set_up)
            for number, action in enumerate([setup, *scenario.actions[:count]]):
                futures = [pool.submit(side.play, number, action) for side in sides]
                ours, *others = [future.result() for future in futures]
                reference = others[0] if others else None
                findings = judge(ours, reference, scenario.outage_limit)
                steps.append(Step(number, action.kind, str(action), ours, reference, findings, logs))
                if steps[-1].fatal or steps[-1].reference_failed:
                    break
        if not self._keep and not any(step.findings or step.reference_failed for step in steps):
            shutil.rmtree(logs)
        return steps
