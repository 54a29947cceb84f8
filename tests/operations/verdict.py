"""Compares what one action did to the two sides."""

from dataclasses import dataclass, field
from enum import Enum

from .load import Audit, Phase
from .search import Answers

MARGIN_SECONDS = 2.0


class Kind(Enum):
    CRASH = "crash"
    STUCK = "no recovery"
    LOST = "lost keys"
    RESURRECTED = "deleted keys came back"
    WRONG_ANSWER = "wrong search answers"
    SLOW = "longer outage"


@dataclass(frozen=True)
class Finding:
    kind: Kind
    detail: str


@dataclass
class Outcome:
    """The measurements of one action on one side."""

    phases: list[Phase] = field(default_factory=list)
    audits: dict[str, Audit] = field(default_factory=dict)
    answers: Answers = field(default_factory=Answers)
    crashes: list[str] = field(default_factory=list)
    stuck: str | None = None

    @property
    def completed(self) -> bool:
        return not self.stuck and not self.crashes

    def figures(self) -> str:
        outages = ", ".join(f"{phase.name} {max(phase.outages.values()):.1f} s" for phase in self.phases)
        parts = [f"longest outages: {outages or 'not measured'}"]
        if audits := self.audits.values():
            lost = sum(len(audit.lost) for audit in audits)
            resurrected = sum(len(audit.resurrected) for audit in audits)
            parts.append(f"of {sum(audit.checked for audit in audits)} keys {lost} lost, {resurrected} came back")
        if self.answers.checked:
            parts.append(f"of {self.answers.checked} search answers {len(self.answers.wrong)} wrong")
        return "; ".join(parts + self.crashes + ([self.stuck] if self.stuck else []))


def judge(ours: Outcome, reference: Outcome | None, outage_limit: float) -> list[Finding]:
    """Returns the ways in which we did worse. Without a reference, any loss counts, and any outage over the limit."""
    findings = [Finding(Kind.CRASH, crash) for crash in ours.crashes]
    if wrong := ours.answers.wrong:
        findings.append(Finding(Kind.WRONG_ANSWER, f"{len(wrong)}, such as {wrong[0]}"))
    if reference and not reference.completed:
        return findings
    if ours.stuck:
        return [*findings, Finding(Kind.STUCK, ours.stuck)]
    findings += _judge_keys(ours, reference)
    if reference:
        return findings + _judge_outages(ours, reference)
    for phase in ours.phases:
        if (outage := max(phase.outages.values())) > outage_limit and not phase.outage_accepted:
            findings.append(Finding(Kind.SLOW, f"phase '{phase.name}': {outage:.1f} s, limit {outage_limit:g} s"))
    return findings


def _judge_keys(ours: Outcome, reference: Outcome | None) -> list[Finding]:
    findings = []
    for writer, audit in ours.audits.items():
        theirs = reference.audits[writer] if reference and not audit.guaranteed else Audit()
        # The reference has gone back to older data. Whether that loses keys or brings some back is a matter of chance.
        if theirs.lost or theirs.resurrected:
            continue
        if audit.lost:
            findings.append(Finding(Kind.LOST, f"{len(audit.lost)}, such as {audit.lost[0]}"))
        if audit.resurrected:
            findings.append(Finding(Kind.RESURRECTED, f"{len(audit.resurrected)}, such as {audit.resurrected[0]}"))
    return findings


def _judge_outages(ours: Outcome, reference: Outcome) -> list[Finding]:
    findings = []
    for phase, theirs in zip(ours.phases, reference.phases, strict=True):
        assert phase.name == theirs.name, "both sides must go through the same phases"
        excess, writer = max((outage - theirs.outages[writer], writer) for writer, outage in phase.outages.items())
        if excess > MARGIN_SECONDS and not phase.outage_accepted:
            figures = f"{phase.outages[writer]:.1f} s against {theirs.outages[writer]:.1f} s"
            findings.append(Finding(Kind.SLOW, f"{writer} in phase '{phase.name}': {figures}"))
    return findings
