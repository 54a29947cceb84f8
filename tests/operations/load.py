"""Client load that records when writes were acknowledged and which keys must exist."""

import bisect
import itertools
import math
import random
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from typing import Protocol, runtime_checkable

from .guarantees import Row
from .outages import Outage
from .resp import Address, Connection, Reply, ReplyError
from .values import Value, strings, value_of
from .waiting import Stuck, require

WRITE_INTERVAL = 0.2
RETRY_INTERVAL = 0.1
BURST_INTERVAL = 0.01
BURST_SECONDS = 0.6
DELETE_SHARE = 0.25
# Each action starts with this many keys per writer, and with some deleted ones.
KEYS = 30
DELETED_KEYS = 10
# A writer may read a reply this long after the server that sent it has stopped.
REPLY_SECONDS = 0.1


class Client(Protocol):
    """Finds the server for one group of keys, as a client library does."""

    prefix: str
    database: int

    def call(self, *arguments: str) -> tuple[Reply, Address]:
        """Returns the reply and the server that gave it. Raises OSError or ReplyError."""

    def close(self) -> None: ...


@runtime_checkable
class PipeliningClient(Protocol):
    # To the server that has answered the last call.
    connection: Connection | None


def call_all(client: Client, commands: Sequence[Sequence[str]]) -> list[tuple[Reply, Address]]:
    """Sends commands for the client's keys, if possible in a pipeline. After an error, each may or may not have run."""
    replies = [client.call(*command) for command in commands[:1]]
    if commands[1:] and isinstance(client, PipeliningClient) and (connection := client.connection):
        return replies + [(reply, connection.address) for reply in connection.pipeline(commands[1:])]
    return replies + [client.call(*command) for command in commands[1:]]


@dataclass(frozen=True)
class Write:
    """The last acknowledged write of a key."""

    exists: bool
    value: Value
    server: Address
    acknowledged: float

    def __str__(self) -> str:
        return _describe_acknowledgement(self.server, self.acknowledged)


def _describe_acknowledgement(server: Address, acknowledged: float) -> str:
    seconds, fraction = divmod(acknowledged - time.monotonic() + time.time(), 1)
    moment = time.strftime("%H:%M:%S", time.localtime(seconds))
    return f"acknowledged by {server.host} at {moment}.{int(fraction * 1000):03}"


# Returns the row that allows the loss of a write of the named writer, or None.
LossJudge = Callable[[str, Write], Row | None]


@dataclass
class Risk:
    """A period in which a row of the manual allows the loss of what a server acknowledges."""

    row: Row
    # None stands for all servers, or all writers.
    server: Address | None
    start: float
    end: float = math.inf
    writers: Collection[str] | None = None

    def covers(self, server: Address, moment: float) -> bool:
        return self.server in (None, server) and self.start <= moment <= self.end

    def end_at_stop(self) -> None:
        """Ends the risk because its server has just stopped."""
        self.end = min(self.end, time.monotonic() + REPLY_SECONDS)


@dataclass
class Audit:
    """The keys of one writer, read back after an action."""

    checked: int = 0
    # A write from before the action is missing, whether or not it is judged.
    rolled_back: bool = False
    lost: list[str] = field(default_factory=list)
    resurrected: list[str] = field(default_factory=list)
    # For each other key that differs, the row that allows it.
    allowed: list[Row] = field(default_factory=list)


@dataclass(frozen=True)
class Phase:
    """A part of an action, with each writer's longest time without an acknowledged write."""

    name: str
    # None if the test itself keeps the deployment from serving.
    expected: Outage | None
    outages: dict[str, float]

    def __str__(self) -> str:
        return f"'{self.name}' {self.longest_outage:.2f} s ({self.expected.value if self.expected else 'accepted'})"

    @property
    def longest_outage(self) -> float:
        return max(self.outages.values())


class Writer:
    """Sets new keys and deletes old ones, in a thread of its own so that a hanging server delays no other writer."""

    def __init__(self, client: Client) -> None:
        self.name = client.prefix
        self.last_error = "no reply"
        self.last_success_sent = 0.0
        self.burst_until = 0.0
        self.shortest_pause = 0.0
        self._client = client
        self._lock = threading.Lock()
        self._numbers = itertools.count()
        self._random = random.Random(client.prefix)
        self._writes: dict[str, Write] = {}
        self._acknowledged: list[float] = []
        self._restocked = 0.0

    def run(self, stop: threading.Event) -> None:
        pause, succeeded = 0.0, True
        while not stop.wait(max(pause, self.shortest_pause)):
            with self._lock:
                # A failed DEL leaves its key in doubt. During an outage that would use up the keys to check.
                if succeeded and self._random.random() < DELETE_SHARE and (keys := self._keys(exists=True)):
                    succeeded = self._delete([self._random.choice(keys)])
                else:
                    succeeded = self._add_keys(1)
            if not succeeded:
                pause = RETRY_INTERVAL
            else:
                pause = BURST_INTERVAL if time.monotonic() < self.burst_until else WRITE_INTERVAL
        with self._lock:
            self._client.close()

    def _keys(self, *, exists: bool) -> list[str]:
        return [key for key, write in self._writes.items() if write.exists == exists]

    def _add_keys(self, count: int) -> bool:
        keys = {f"{self.name}{number}": number for number in itertools.islice(self._numbers, count)}
        return self._write({key: value_of(key, number) for key, number in keys.items()}, exists=True)

    def _delete(self, keys: Sequence[str]) -> bool:
        return self._write({key: self._writes[key].value for key in keys}, exists=False)

    def _write(self, values: dict[str, Value], *, exists: bool) -> bool:
        sent = time.monotonic()
        try:
            replies = call_all(self._client, [value.write if exists else ["DEL", key] for key, value in values.items()])
        except (OSError, ReplyError) as error:
            # The commands may have run, or may still run: nothing is expected of these keys any more.
            for key in values:
                self._writes.pop(key, None)
            self.last_error = str(error)
            return False
        now = time.monotonic()
        for (key, value), (_, server) in zip(values.items(), replies, strict=True):
            self._writes[key] = Write(exists, value, server, now)
        self._acknowledged.append(now)
        self.last_success_sent = sent
        return True

    def restock(self) -> str | None:
        """Brings the numbers of keys back to KEYS and DELETED_KEYS. Returns the reason if a write fails."""
        with self._lock:
            missing = KEYS + DELETED_KEYS - len(self._keys(exists=True))
            if missing <= 0 or self._add_keys(missing):
                keys = self._keys(exists=True)
                if self._delete(self._random.sample(keys, len(keys) - KEYS)):
                    for key in self._keys(exists=False)[: -4 * DELETED_KEYS]:
                        del self._writes[key]
                    self._restocked = time.monotonic()
                    return None
            return f"{self.name} is not writable: {self.last_error}"

    @contextmanager
    def paused(self) -> Iterator[dict[str, Write]]:
        with self._lock:
            yield self._writes

    def longest_outage(self, start: float, end: float) -> float:
        times = self._acknowledged
        inside = times[bisect.bisect(times, start) : bisect.bisect(times, end)]
        return max(later - earlier for earlier, later in itertools.pairwise([start, *inside, end]))

    def audit(self, risks: Sequence[Risk], allowing_row: LossJudge | None) -> Audit:
        """Reads all keys back. A key that differs is reported once and then no longer tracked."""
        with self._lock:
            replies = call_all(self._client, [write.value.read for write in self._writes.values()])
            audit = Audit()
            risks = [risk for risk in risks if risk.writers is None or self.name in risk.writers]
            for (key, write), (reply, _) in zip(list(self._writes.items()), replies, strict=True):
                row = next((risk.row for risk in risks if risk.covers(write.server, write.acknowledged)), None)
                audit.checked += row is None
                if not (write.value.matches(reply) if write.exists else not strings(reply)):
                    del self._writes[key]
                    audit.rolled_back |= write.acknowledged <= self._restocked
                    if row := row or (allowing_row(self.name, write) if allowing_row else None):
                        audit.allowed.append(row)
                    else:
                        (audit.lost if write.exists else audit.resurrected).append(f"{key}, {write}")
            return audit


class Load:
    """The writers, and the measurements of the current action."""

    def __init__(self, clients: Sequence[Client], limit: float, log: Callable[[str], None]) -> None:
        # Without this, a write is judged even if a risk covers it.
        self.excuses_risks = True
        # True from a FLUSHALL until the restore, while search answers are not judged.
        self.is_flushed = False
        # Judges the losses of the current action that no risk covers.
        self.allowing_row: LossJudge | None = None
        # What the servers have promised during the current action, and not kept.
        self.broken_promises: list[str] = []
        self._other_losses = Audit()
        self._writers = [Writer(client) for client in clients]
        self._limit = limit
        self._log = log
        self._stop = threading.Event()
        self._risks: list[Risk] = []
        self._marks: list[tuple[float, str, Outage | None, list[Writer]]] = []

    def start(self) -> None:
        for writer in self._writers:
            threading.Thread(target=writer.run, args=(self._stop,), daemon=True).start()

    def stop(self) -> None:
        self._stop.set()

    def restock(self) -> None:
        for writer in self._writers:
            require(self._limit, writer.restock)

    @contextmanager
    def paused(self) -> Iterator[dict[str, Write]]:
        """Suspends the writers, and yields the last write of each key whose state is known."""
        with ExitStack() as stack:
            yield dict(item for writer in self._writers for item in stack.enter_context(writer.paused()).items())

    def phase(
        self, name: str, expected: Outage = Outage.NONE, *, outage_accepted: bool = False, ignored: str | None = None
    ) -> None:
        """Starts a phase, whose outages must stay within the limit for the expected kind. With `outage_accepted`, the
        test itself keeps the deployment from serving. `ignored` names a single writer for which that is so."""
        self._log(f"-- {name}")
        writers = [writer for writer in self._writers if writer.name != ignored]
        self._marks.append((time.monotonic(), name, None if outage_accepted else expected, writers))

    def set_shortest_pause(self, seconds: float, exempt: str | None = None) -> None:
        for writer in self._writers:
            writer.shortest_pause = 0 if writer.name == exempt else seconds

    def burst(self) -> None:
        """Raises the write rate for a moment, so that a handover meets writes in flight."""
        for writer in self._writers:
            writer.burst_until = time.monotonic() + WRITE_INTERVAL + BURST_SECONDS
        time.sleep(WRITE_INTERVAL)

    def excuse(
        self, row: Row, server: Address | None, start: float, end: float, writers: Collection[str] | None = None
    ) -> Risk:
        """Allows the current action to lose the writes that this server, or any, has acknowledged in this period."""
        self._risks.append(Risk(row, server, start, end, writers))
        return self._risks[-1]

    def record_allowed_outage(self, row: Row) -> None:
        self._other_losses.allowed.append(row)

    def record_loss(self, name: str, server: Address, acknowledged: float, row: Row | None) -> None:
        """Adds the loss of another client's write to the next audit."""
        if row:
            self._other_losses.allowed.append(row)
        else:
            self._other_losses.lost.append(f"{name}, {_describe_acknowledgement(server, acknowledged)}")

    def audit_early(self, name: str) -> None:
        """Reads one writer's keys back before any fault can excuse a difference, and adds the result to the next audit."""
        writer = next(writer for writer in self._writers if writer.name == name)

        def obstacle() -> str | None:
            try:
                audit = writer.audit([], None)
            except (OSError, ReplyError) as error:
                return f"{name} is not readable: {error}"
            self._other_losses.lost += audit.lost
            self._other_losses.resurrected += audit.resurrected
            return None

        require(self._limit, obstacle)

    def at_risk(self, row: Row, server: Address) -> Risk:
        """Excuses the writes that this server acknowledges from now on, until the risk or the action ends."""
        return self.excuse(row, server, time.monotonic(), math.inf)

    def is_at_risk(self, server: Address) -> bool:
        return any(risk.covers(server, time.monotonic()) for risk in self._risks)

    def end_risks(self) -> None:
        """Judges all writes that are acknowledged from now on."""
        for risk in self._risks:
            risk.end = min(risk.end, time.monotonic())

    def await_service(self) -> None:
        """Waits until every writer has had a write acknowledged that it sent after this call."""
        start = time.monotonic()

        def obstacle() -> str | None:
            waiting = [writer for writer in self._writers if writer.last_success_sent < start]
            return f"{waiting[0].name} is not writable: {waiting[0].last_error}" if waiting else None

        require(self._limit, obstacle)

    def take_phases(self) -> list[Phase]:
        marks, self._marks = self._marks, []
        ends = [start for start, *_ in marks[1:]] + [time.monotonic()]
        return [
            Phase(name, expected, {writer.name: writer.longest_outage(start, end) for writer in writers})
            for (start, name, expected, writers), end in zip(marks, ends, strict=False)
        ]

    def audit(self) -> dict[str, Audit]:
        audits: dict[str, Audit] = {}

        def obstacle() -> str | None:
            for writer in self._writers:
                try:
                    if writer.name not in audits:
                        audits[writer.name] = writer.audit(self._risks if self.excuses_risks else [], self.allowing_row)
                except (OSError, ReplyError) as error:
                    return f"{writer.name} is not readable: {error}"
            return None

        require(self._limit, obstacle)
        self._risks, self.allowing_row = [], None
        if self._other_losses != Audit():
            audits["other clients"], self._other_losses = self._other_losses, Audit()
        if not any(audit.checked or audit.allowed for audit in audits.values()):
            raise Stuck("no key could be checked")
        return audits
