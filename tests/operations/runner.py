"""Plays the actions of a scenario, and measures what each one has done."""

import time
from contextlib import nullcontext, suppress
from typing import Generic

from . import replicas
from .compression import require_compressed_values
from .guarantees import AllowedDamage
from .metrics import require_metrics
from .nodes import Fleet
from .scenario import Action, D, Scenario
from .search import Search
from .stored_files import StoredFiles
from .verdict import Outcome
from .waiting import Stuck


def _set_up(deployment: D) -> None:
    deployment.form()
    deployment.load.restock()
    deployment.load.start()


class Runner(Generic[D]):
    def __init__(self, scenario: Scenario[D], fleet: Fleet) -> None:
        self.actions: list[Action[D]] = [Action("setup", "", _set_up), *scenario.actions]
        self._fleet = fleet
        self._deployment = deployment = scenario.deploy(fleet)
        self._clients = deployment.new_clients()
        search = Search(fleet, deployment.load, self._clients, deployment.limit, is_cluster=deployment.is_cluster)
        self._files = StoredFiles(fleet, is_cluster=deployment.is_cluster) if scenario.checks_files else None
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
            with load.paused():
                outcome.differences = replicas.differences(deployment.shards_of_servers(), deployment.limit)
                if self._files and number > 0:
                    outcome.differences += self._files.differences(deployment.data_servers())
            if self._search:
                outcome.answers = self._search.check(deployment.data_servers(), outcome.audits)
            if self._fleet.features.compression:
                require_compressed_values(self._fleet, self._clients, deployment.limit)
            require_metrics(self._fleet, deployment.limit)
            load.restock()
        except AllowedDamage as damage:
            outcome.damage = damage.row
        except Stuck as error:
            outcome.stuck = str(error)
            outcome.phases += load.take_phases()
            self._fleet.log(deployment.describe())
        if outcome.damage or outcome.stuck:
            self._examine_remains(outcome)
        outcome.broken_promises, load.broken_promises = load.broken_promises, []
        # A server that needs an administrator has exited.
        outcome.crashes = self._fleet.crash_reports() if outcome.damage else self._fleet.crashes()
        self._fleet.log(outcome.figures())
        return outcome

    def _examine_remains(self, outcome: Outcome) -> None:
        """Checks the data of the servers that still work, after an action that ends the seed."""
        deployment, load = self._deployment, self._deployment.load
        if load.allowing_row:
            with suppress(Stuck):
                outcome.audits = load.audit()
        with load.paused():
            outcome.differences += replicas.differences_of_connected(deployment.data_servers(), deployment.limit)
