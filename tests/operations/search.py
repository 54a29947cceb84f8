"""Queries a search index during and after each action. The expected answers are computed from the documents."""

import itertools
import random
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field

from . import catalogue
from .load import Audit, Client, Load, call_all
from .nodes import Fleet, Node
from .resp import Address, Reply, ReplyError
from .values import strings
from .waiting import Stuck, require

QUERY_INTERVAL = 0.2
TIMEOUT_SECONDS = 0.5
# How long a node of a recovered deployment may still answer with errors.
RECOVERY_SECONDS = 10


@dataclass
class Answers:
    """The queries of one action."""

    checked: int = 0
    wrong: list[str] = field(default_factory=list)

    def record(self, server: Node | Address, difference: str | None) -> None:
        self.checked += 1
        if difference:
            self.wrong.append(f"at {server}, {time.strftime('%X')}: {difference}")


def await_answer(node: Node, command: Sequence[str]) -> Reply:
    """Returns the first reply that is not an error."""
    replies = []

    def obstacle() -> str | None:
        try:
            replies.append(node.query(*command))
        except Stuck as error:
            return str(error)
        return None

    require(RECOVERY_SECONDS, obstacle)
    return replies[0]


class Search:
    """The index covers the catalogue, which changes between actions, and the hashes that the writers change."""

    def __init__(self, fleet: Fleet, load: Load, clients: Sequence[Client], limit: float, *, is_cluster: bool) -> None:
        self._fleet = fleet
        self._load = load
        self._clients = clients
        self._limit = limit
        self._is_cluster = is_cluster
        self._rng = random.Random(0)
        self._keys = catalogue.all_keys([client.prefix for client in clients])
        self._queries: list[catalogue.Query] = []
        # By replication ID, an offset at which a server has the current catalogue.
        self._offsets: dict[str, int] = {}
        self._answers = Answers()

    @contextmanager
    def querying(self) -> Iterator[None]:
        """Sends queries in the background. They may fail, but an answer must be complete and correct."""
        self._answers = Answers()
        stop = threading.Event()
        thread = threading.Thread(target=self._query_until, args=(stop,), daemon=True)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    def _query_until(self, stop: threading.Event) -> None:
        for query in itertools.cycle(self._queries):
            if stop.wait(QUERY_INTERVAL):
                return
            with suppress(OSError, ReplyError):
                if not self._is_cluster:
                    # Outside a cluster, replicas and returning masters answer from data that may be old.
                    reply, server = self._clients[0].call(*query.command)
                    if not self._load.is_at_risk(server):
                        self._answers.record(server, query.difference(reply))
                elif addresses := [node.address for node in self._fleet.running() if not node.is_reset]:
                    address = self._rng.choice(addresses)
                    with closing(self._fleet.connect(address, TIMEOUT_SECONDS)) as connection:
                        was_flushed = self._load.is_flushed
                        *infos, reply = connection.pipeline([["INFO", "replication"], ["CLUSTER", "INFO"], query.command])
                        if not was_flushed and not self._load.is_flushed and not self._may_lag(infos):
                            self._answers.record(connection.address, query.difference(reply))

    def _may_lag(self, infos: Sequence[Reply]) -> bool:
        """Returns true for a replica of the only shard, which answers from its own keys, if it may lack the catalogue."""
        info = dict(line.split(":", 1) for reply in infos for line in str(reply).splitlines() if ":" in line)
        needed = self._offsets.get(info["master_replid"], self._offsets.get(info["master_replid2"]))
        has_catalogue = needed is not None and int(info["master_repl_offset"]) >= needed
        # Until its first sync, a replica must ask its master.
        has_synced = info.get("master_link_down_since_seconds") != "-1"
        return info["role"] == "slave" and info["cluster_size"] == "1" and has_synced and not has_catalogue

    def check(self, servers: Sequence[Node], audits: Mapping[str, Audit]) -> Answers:
        """Queries every server after an action, before and after a change of the catalogue."""
        rolled_back = [audit.rolled_back for audit in audits.values()]
        if not self._queries or all(rolled_back):
            self._create_index(servers)
        if any(rolled_back):
            # The catalogue is older than the lost writes and may be lost too. The audit decides if that is a failure.
            self._answers = Answers()
        else:
            self._check_catalogue(servers)
        with self._load.paused() as writes:
            self._replace_catalogue()
            self._await_replicas(servers)
            expected = sorted(key for key, write in writes.items() if write.exists and write.value.write[0] == "HSET")
            for server in servers:
                found = sorted(key for key in strings(await_answer(server, catalogue.list_keys())) if key in writes)
                self._answers.record(server, None if found == expected else f"indexed {found} instead of {expected}")
        self._check_catalogue(servers)
        return self._answers

    def _check_catalogue(self, servers: Sequence[Node]) -> None:
        for server, query in itertools.product(servers, self._queries):
            self._answers.record(server, query.difference(await_answer(server, query.command)))

    def _create_index(self, servers: Sequence[Node]) -> None:
        options = ["LANGUAGE", self._fleet.features.search_language, "SCHEMA", *catalogue.SCHEMA.split()]
        servers[0].command("FT.CREATE", catalogue.INDEX, *options, tolerate="already exists")

        def obstacle() -> str | None:
            for server in servers:
                info = strings(await_answer(server, ["FT.INFO", catalogue.INDEX]))
                if info[info.index("indexing") + 1] != "0":
                    return f"{server} is still indexing"
            return None

        require(self._limit, obstacle)

    def _replace_catalogue(self) -> None:
        documents = catalogue.draw_documents(self._rng, self._keys)

        def obstacle() -> str | None:
            for client in self._clients:
                keys = [key for key in self._keys if key.startswith(client.prefix)]
                commands = [["HSET", key, *documents[key].fields()] if key in documents else ["DEL", key] for key in keys]
                try:
                    call_all(client, commands)
                except (OSError, ReplyError) as error:
                    return f"{client.prefix} is not writable: {error}"
            return None

        require(self._limit, obstacle)
        self._queries = catalogue.queries(documents)

    def _await_replicas(self, servers: Sequence[Node]) -> None:
        infos = [server.fields("INFO", "replication") for server in servers]
        self._offsets = {info["master_replid"]: int(info["master_repl_offset"]) for info in infos if info["role"] == "master"}

        def obstacle() -> str | None:
            for server in servers:
                info = server.fields("INFO", "replication")
                if int(info["master_repl_offset"]) < self._offsets.get(info["master_replid"], 0):
                    return f"{server} has not caught up"
            return None

        require(self._limit, obstacle)
