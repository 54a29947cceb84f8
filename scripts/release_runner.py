"""Runs the checks of scripts/check-release, and keeps each result under a hash of the check's inputs.

Invariant: a result is stored only if the work tree was the clean commit before and after the check. It is reused only
for the same command, which includes the seed, and the same files, apart from manual pages that the check does not read.
"""

import argparse
import contextlib
import fcntl
import hashlib
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Literal

# A check exits with this status if it cannot run, and prints the reason as its last line. Automake does the same.
SKIPPED = 77
# CI has run the lowest seeds on the same commit.
FIRST_SEED = 101
# The time in which a terminated check can stop its servers.
GRACE_SECONDS = 30
# These variables would make a check test other programs, or other cases, than its command says.
OVERRIDES = ("BIN_DIR", "BLESS", "CARGO_BUILD_TARGET", "CARGO_PROFILE_", "CARGO_TARGET_DIR", "PROGRAMS", "REDSTART_")
# The files of the manual. Every other file is an input of every check.
MANUAL = re.compile(r"docs/.*\.(md|png|svg|1)|(README|BUILD|CHANGELOG|CONTRIBUTING|SECURITY|scripts/README)\.md")

Status = Literal["passed", "failed", "skipped"]


@dataclass(frozen=True)
class Need:
    """A prerequisite. The check is skipped for `reason` if the shell command `probe` fails."""

    probe: str
    reason: str


@dataclass(frozen=True)
class Check:
    name: str
    # A bash command, in which {seed} stands for the first seed.
    command: str
    limit_minutes: float
    needs: Sequence[Need] = ()
    # The check that builds what this one tests. It runs again in every run, because its files may have been replaced.
    build: "Check | None" = None
    # The files of the manual that the check reads. None stands for all of them.
    pages: Sequence[str] | None = None


@dataclass(frozen=True)
class Result:
    status: Status
    commit: str
    reason: str = ""
    seconds: float = 0


class Refusal(Exception):
    """The run cannot start or continue."""


def git(root: Path, *arguments: str) -> str:
    result = subprocess.run(["git", "-C", root, *arguments], capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise Refusal(f"git {arguments[0]} failed: {result.stderr.strip()}")
    return result.stdout.strip()


def tree_state(root: Path) -> tuple[str, bool]:
    """Returns the commit, and whether the work tree has changed or untracked files."""
    changes = git(root, "--no-optional-locks", "status", "--porcelain", "--untracked-files=normal")
    return git(root, "rev-parse", "HEAD"), bool(changes)


def write_atomically(path: Path, text: str) -> None:
    partial = path.with_name(f"{path.name}.partial")
    partial.write_text(text)
    partial.replace(path)


def end_group(process: subprocess.Popen[bytes]) -> None:
    """Ends all processes of a check. SIGTERM comes first, because the scripts then stop servers in other groups."""
    deadline = time.monotonic() + GRACE_SECONDS
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGTERM)
        while time.monotonic() < deadline:
            process.poll()
            os.killpg(process.pid, 0)
            time.sleep(0.02)
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Run:
    def __init__(self, root: Path, directory: Path, seed: int) -> None:
        self._root = root
        self.commit, self.is_dirty = tree_state(root)
        self.directory, self.seed = directory, seed
        # Each entry has a file's mode and hash, a tab, and its path.
        self._files = git(root, "ls-tree", "-r", self.commit).splitlines()
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith(OVERRIDES)}
        self._environment |= {"PYTHONHASHSEED": "0", "PYTHONUNBUFFERED": "1", "REDSTART_ALL_TESTS": "1"}
        self._environment["PATH"] += ":/usr/sbin:/sbin"
        self.results: dict[str, Result] = {}

    def _command(self, check: Check) -> str:
        return check.command.replace("{seed}", str(self.seed))

    def _log(self, check: Check) -> Path:
        """Returns the path of the log, whose name identifies the inputs of the check."""

        def is_input(entry: str) -> bool:
            path = entry.partition("\t")[2]
            return check.pages is None or path in check.pages or not MANUAL.fullmatch(path)

        # The path of the programs influences the schedule of a simulation.
        inputs = [str(self._root), self._command(check), *filter(is_input, self._files)]
        key = "dirty" if self.is_dirty else hashlib.sha256(json.dumps(inputs).encode()).hexdigest()[:16]
        return self.directory / f"{check.name}-{key}.log"

    def _failure_logs(self, check: Check) -> list[Path]:
        return list(self.directory.glob(f"{self._log(check).stem}.failure-*.log"))

    def _stored(self, check: Check) -> Result | None:
        """Returns the result of an earlier run. A skip is never stored, because its cause may be gone."""
        try:
            return Result(**json.loads(self._log(check).with_suffix(".json").read_text()))
        except (FileNotFoundError, ValueError, TypeError):
            return None

    def missing(self, check: Check) -> str | None:
        """Returns the reason of the first prerequisite that is missing."""
        for need in check.needs:
            probe = subprocess.run(
                ["bash", "-c", need.probe], cwd=self._root, env=self._environment, capture_output=True, check=False
            )
            if probe.returncode != 0:
                return need.reason
        return None

    def execute(self, check: Check) -> Result:
        log, record = self._log(check), self._log(check).with_suffix(".json")
        if (earlier := self._stored(check)) and earlier.status == "failed" and log.exists():
            log.replace(log.with_suffix(f".failure-{len(self._failure_logs(check)) + 1}.log"))
        record.unlink(missing_ok=True)
        self._require_same_tree()
        result = self._spawn(check)
        self._require_same_tree()
        if result.status != "skipped" and not self.is_dirty:
            write_atomically(record, json.dumps(asdict(result)) + "\n")
        return result

    def _require_same_tree(self) -> None:
        if not self.is_dirty and tree_state(self._root) != (self.commit, False):
            raise Refusal(f"the work tree has changed during the run. Restore {self.commit[:12]} to continue")

    def _spawn(self, check: Check) -> Result:
        command, log, started = self._command(check), self._log(check), time.monotonic()
        log.write_text(f"$ {command}\n")
        with log.open("ab") as output:
            process = subprocess.Popen(
                ["bash", "-euo", "pipefail", "-c", command],
                cwd=self._root,
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        try:
            code = process.wait(check.limit_minutes * 60)
        except subprocess.TimeoutExpired:
            code = None
        finally:
            end_group(process)
        seconds = time.monotonic() - started
        if code == 0:
            return Result("passed", self.commit, seconds=seconds)
        if code == SKIPPED:
            lines = log.read_text(errors="replace").strip().splitlines()[1:]
            return Result("skipped", self.commit, lines[-1] if lines else "the check gave no reason")
        reason = f"no result after {check.limit_minutes:g} minutes" if code is None else f"exit status {code}"
        return Result("failed", self.commit, reason, seconds)

    def report(self, check: Check, result: Result, *, reused: bool = False) -> None:
        self.results[check.name] = result
        notes = [result.reason] if result.reason else []
        if result.status != "skipped":
            notes.append(f"{result.seconds:.0f} s" + f" in an earlier run on {result.commit[:8]}" * reused)
        if failures := len(self._failure_logs(check)):
            notes.append(f"earlier failures: {failures}")
        if result.status == "failed":
            notes.append(f"see {self._log(check).relative_to(self._root)}")
        print(f"{check.name:<32} {result.status:<8} {'; '.join(notes)}", flush=True)

    def skip(self, check: Check, reason: str) -> None:
        self.report(check, Result("skipped", self.commit, reason))

    def check(self, check: Check, *, again: bool) -> None:
        """Reports the result of a check, and runs it and its build if necessary."""
        if not again and (result := self._stored(check)):
            self.report(check, result, reused=True)
            return
        if reason := self.missing(check):
            self.skip(check, reason)
            return
        if check.build and check.build.name not in self.results:
            self.check(check.build, again=True)
        if check.build and self.results[check.build.name].status != "passed":
            self.skip(check, f"it needs the check '{check.build.name}'")
        else:
            self.report(check, self.execute(check))


def run_checks(root: Path, checks: Sequence[Check], selected: Sequence[Check], options: argparse.Namespace) -> int:
    directory = root / "target/check-release"
    directory.mkdir(parents=True, exist_ok=True)
    with (directory / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Refusal("another run is in progress in this work tree") from None
        run = Run(root, directory, options.seed)
        print(f"commit {run.commit}{' with uncommitted changes, so no result is kept' * run.is_dirty}")
        print(f"seed {run.seed}, logs in {run.directory.relative_to(root)}", flush=True)
        for check in selected:
            run.check(check, again=options.again)
    counts = Counter(result.status for result in run.results.values())
    seconds = sum(run.results[check.name].seconds for check in selected)
    print(f"The checks took {seconds / 60:.0f} minutes, without the steps named build.")
    summary = f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped"
    print(summary + f", {len(checks) - len(selected)} not selected" * (len(selected) < len(checks)))
    return 1 if counts["failed"] else SKIPPED if counts["skipped"] else 0


def main(root: Path, default: Sequence[Check], long: Sequence[Check], description: str | None) -> int:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help="run only this check, and those named NAME-...")
    parser.add_argument("--long", action="store_true", help="use the long selection instead of the default one")
    parser.add_argument("--list", action="store_true", help="print the checks with their time limits and commands")
    parser.add_argument("--again", action="store_true", help="also run the checks that have a result")
    parser.add_argument("--seed", type=int, default=FIRST_SEED, metavar="N", help="the first seed (%(default)s)")
    options = parser.parse_args()
    if options.seed < 0:
        parser.error("--seed must not be negative")
    checks = long if options.long else default

    def matches(check: Check, name: str) -> bool:
        return f"{check.name}-".startswith(f"{name}-")

    for name in options.names:
        if not any(matches(check, name) for check in checks):
            parser.error(f"this selection has no check named {name}; see --list and --long")
    selected = [check for check in checks if not options.names or any(matches(check, name) for name in options.names)]
    if options.list:
        for check in selected:
            print(f"{check.name:<32} {check.limit_minutes:3g} min  {check.command}")
        return 0

    signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

    def interrupt(number: int, _frame: object) -> None:
        # A second signal must not keep the running check from being ended.
        for other in signals:
            signal.signal(other, signal.SIG_IGN)
        with contextlib.suppress(OSError):
            os.write(2, b"check-release: interrupted. Run it again to continue\n")
        sys.exit(128 + number)

    for number in signals:
        # nohup ignores SIGHUP, so that the run survives its terminal.
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, interrupt)
    try:
        return run_checks(root, checks, selected, options)
    except Refusal as reason:
        print(f"check-release: {reason}", file=sys.stderr)
        return 2
