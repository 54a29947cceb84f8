"""Concurrent clients that wait for their replies for as long as the server holds them.

The other clients give up after half a second, so they never see a reply that a server wrongly releases later: after a
stall, a demotion or a failed group commit.
"""

import itertools
import threading
import time

from .history import POWER_KINDS, Fault
from .ledger import Mark, ShardLedger
from .nodes import Fleet, Node
from .resp import ERROR_PREFIX, Connection, ReplyError, is_error, with_reply
from .values import strings

# Shorter than the time after which an idle connection is replaced.
INTERVAL = 1.3
# Rounds between the faults find little, so they are rare.
INTERVALS_PER_ROUND = 3
CONNECT_SECONDS = 0.5
# A command has reached the server after this time.
ARRIVAL_SECONDS = 0.001
WRITERS = 4
# If no client takes the element, it expires, so that the next pop has to block again.
PUSH_SCRIPT = """redis.call('RPUSH', KEYS[1], ARGV[1]); redis.call('RPUSH', KEYS[2], ARGV[1])
return redis.call('PEXPIRE', KEYS[2], 100)"""


class PatientClients:
    """In each round, several clients append a number to one list at once. One of them also wakes a blocked client."""

    def __init__(self, fleet: Fleet, shard: ShardLedger) -> None:
        # The acknowledged writes. The position of each is its number.
        self.writes: list[Mark] = []
        # The numbers whose push has received MISCONF. A blocked client may have received such a number nevertheless.
        self.rejected: set[int] = set()
        self.shard = shard
        journal, self._client = next(iter(shard.clients.items()))
        self._key = f"{journal}:patient"
        self._fleet = fleet
        self._numbers = itertools.count()
        self._connections: list[Connection] = []
        self._final: set[str] | None = None
        self._is_stopped = False
        # The machines that have lost power since the current round began.
        self._power_cuts: list[Node] = []
        self._due = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def start(self) -> None:
        self.write_now()
        self._thread.start()

    def write_now(self) -> None:
        self._due.set()

    def notice(self, fault: Fault) -> None:
        """The first writes during a fault are the ones that a server executes and then has to hold back."""
        self._power_cuts += fault.nodes if fault.kind in POWER_KINDS else ()
        if self._involves_master(fault):
            self.write_now()

    def write_before(self, fault: Fault) -> None:
        """Returns when the writes of a round have just reached the master, which may still hold their replies."""
        if self._involves_master(fault):
            self.write_now()
            time.sleep(3 * ARRIVAL_SECONDS)

    def _involves_master(self, fault: Fault) -> bool:
        return bool(self.shard.marks) and self.shard.marks[-1].server in (*fault.nodes, *fault.peers)

    def _run(self) -> None:
        for number in itertools.count():
            is_due = self._due.wait(INTERVAL)
            self._due.clear()
            if self._is_stopped:
                break
            server = self.shard.marks[-1].server
            try:
                self._connect(server)
                if is_due or number % INTERVALS_PER_ROUND == 0:
                    self._write_round(server)
            except OSError:
                self._close()
        self._close()

    def _connect(self, server: Node) -> None:
        """The connections are ready before a fault begins, because a server that stands still accepts no login."""
        if not self._connections or self._connections[0].address != server.address:
            self._close()
            address, database = server.address, self._client.database
            self._connections = [self._fleet.connect(address, CONNECT_SECONDS, database) for _ in range(1 + WRITERS)]
        for connection in self._connections:
            connection.open()
        if with_reply(self._connections, 0):
            raise ConnectionResetError("the server has closed a connection")

    def _write_round(self, server: Node) -> None:
        self._power_cuts.clear()
        blocked, pusher, *others = self._connections
        numbers = {writer: next(self._numbers) for writer in (pusher, *others)}
        numbers[blocked], queue = numbers[pusher], f"{self._key}:queue"
        blocked.send([["BLPOP", queue, "0.4"]])
        time.sleep(ARRIVAL_SECONDS)
        sent = time.monotonic()
        pusher.send([["EVAL", PUSH_SCRIPT, "2", self._key, queue, str(numbers[pusher])]])
        # The others form a larger batch of their own. The server then expects several writers, and uses group commit.
        time.sleep(ARRIVAL_SECONDS)
        for writer in others:
            writer.send([["RPUSH", self._key, str(numbers[writer])]])
        while numbers and not self._is_stopped:
            if server in self._power_cuts:
                raise ConnectionResetError("no packet tells a waiting client of a power cut")
            for connection in with_reply(list(numbers), CONNECT_SECONDS):
                number = numbers.pop(connection)
                try:
                    (reply,) = connection.receive(1)
                except OSError:
                    # The server may close one client, and still answer the others.
                    continue
                if reply == [queue, str(number)] if connection is blocked else not is_error(reply):
                    self.writes.append(Mark(sent, time.monotonic(), server, self._key, number))
                elif connection is pusher and str(reply).startswith(f"{ERROR_PREFIX}MISCONF"):
                    self.rejected.add(number)

    def _close(self) -> None:
        for connection in self._connections:
            connection.close()

    def stop(self) -> None:
        self._is_stopped = True
        self._due.set()
        if self._thread.is_alive():
            self._thread.join()

    def read_back(self) -> str | None:
        """Reads the final list and deletes it. Returns the reason if that fails."""
        try:
            if self._final is None:
                self._final = set(strings(self._client.call("LRANGE", self._key, "0", "-1")[0]))
            self._client.call("DEL", self._key)
        except (OSError, ReplyError) as error:
            return f"{self._key} is not writable: {error}"
        return None

    def lost_writes(self) -> list[Mark]:
        assert self._final is not None
        return [write for write in self.writes if str(write.position) not in self._final]
