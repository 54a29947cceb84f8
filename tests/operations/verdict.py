"""Decides whether the measurements of an action are a failure."""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum

from .guarantees import Row
from .load import Audit, Phase
from .outages import Outage
from .search import Answers


class Kind(Enum):
    CRASH = "crash"
    STUCK = "no recovery"
    LOST = "lost keys"
    RESURRECTED = "deleted keys came back"
    DIVERGED = "different data"
    BROKEN_PROMISE = "broken promises"
    WRONG_ANSWER = "wrong search answers"
    SLOW = "long outage"


@dataclass(frozen=True)
class Finding:
    kind: Kind
    detail: str

    def __str__(self) -> str:
        return f"{self.kind.value}: {self.detail}"

    @property
    def is_fatal(self) -> bool:
        """After any other finding than an outage, later actions would only report its consequences."""
        return self.kind is not Kind.SLOW


@dataclass
class Outcome:
    """The measurements of one action."""

    phases: list[Phase] = field(default_factory=list)
    audits: dict[str, Audit] = field(default_factory=dict)
    # The replicas that differ from their master, and the files that differ from their server.
    differences: list[str] = field(default_factory=list)
    broken_promises: list[str] = field(default_factory=list)
    answers: Answers = field(default_factory=Answers)
    crashes: list[str] = field(default_factory=list)
    stuck: str | None = None
    # The row that allows the deployment to need an administrator, which ends the seed.
    damage: Row | None = None

    def figures(self) -> str:
        parts = [f"longest outages: {', '.join(map(str, self.phases)) or 'not measured'}"]
        if audits := self.audits.values():
            lost = sum(len(audit.lost) for audit in audits)
            resurrected = sum(len(audit.resurrected) for audit in audits)
            parts.append(f"of {sum(audit.checked for audit in audits)} keys {lost} lost, {resurrected} came back")
            rows = [row for audit in audits for row in audit.allowed]
            parts += [f"{rows.count(row)} more differ as allowed by {row}" for row in dict.fromkeys(rows)]
        if self.damage:
            parts.append(f"an administrator is needed, as allowed by {self.damage}")
        if self.answers.checked:
            parts.append(f"of {self.answers.checked} search answers {len(self.answers.wrong)} wrong")
        return "; ".join(parts)


def judge(outcome: Outcome, outage_limits: Mapping[Outage, float]) -> list[Finding]:
    findings = [Finding(Kind.CRASH, crash) for crash in outcome.crashes]
    if outcome.stuck:
        findings.append(Finding(Kind.STUCK, outcome.stuck))
    for kind, cases in (
        (Kind.LOST, [key for audit in outcome.audits.values() for key in audit.lost]),
        (Kind.RESURRECTED, [key for audit in outcome.audits.values() for key in audit.resurrected]),
        (Kind.BROKEN_PROMISE, outcome.broken_promises),
        (Kind.WRONG_ANSWER, outcome.answers.wrong),
    ):
        if cases:
            findings.append(Finding(kind, f"{len(cases)}, such as {cases[0]}"))
    findings += [Finding(Kind.DIVERGED, difference) for difference in outcome.differences]
    for phase in outcome.phases:
        limit = outage_limits.get(phase.expected, math.inf) if phase.expected else math.inf
        if phase.longest_outage > limit and not outcome.stuck:
            writer = max(phase.outages, key=phase.outages.__getitem__)
            findings.append(Finding(Kind.SLOW, f"{writer} in phase {phase}, limit {limit:g} s"))
    return findings
