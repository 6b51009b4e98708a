"""Deliberate bugs: copies of the core with one change each, which the simulation must catch.

A check that never fails proves nothing. ``make mutants`` runs all: each has to fail one of the single
scenarios or one of the seeds.
"""

from __future__ import annotations

import sys
import types
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from hostd.store.raft import core, membership, requests
from tests.sim.world import World

MODULES = {"core": core, "membership": membership, "requests": requests}


@dataclass(frozen=True)
class Mutant:
    """One change of the source, or one mistake of the caller (see ``World``)."""

    name: str
    module: str = ""
    old: str = ""
    new: str = ""
    fault: str = ""

    @contextmanager
    def in_force(self) -> Iterator[None]:
        """Put the changed methods into the real classes for a while."""
        if self.fault:
            yield
            return
        original = MODULES[self.module]
        path = Path(str(original.__file__))
        source = path.read_text()
        assert source.count(self.old) == 1, f"{self.name}: the source has changed: {self.old!r}"
        copy = types.ModuleType(original.__name__)
        exec(compile(source.replace(self.old, self.new), path, "exec"), copy.__dict__)
        replaced = []
        for name, real in list(vars(original).items()):
            if isinstance(real, type) and real.__module__ == original.__name__:
                changed = vars(vars(copy)[name])
                for method, function in list(vars(real).items()):
                    if isinstance(function, types.FunctionType | property):
                        replaced.append((real, method, function))
                        setattr(real, method, changed[method])
                setattr(copy, name, real)
        try:
            yield
        finally:
            for real, method, function in replaced:
                setattr(real, method, function)


MUTANTS = (
    Mutant("vote is not saved", fault="vote unsaved"),
    Mutant("log is not synced", fault="log unsynced"),
    Mutant("answers leave before the disk has them", fault="answers first"),
    Mutant(
        "votes twice in a term",
        "core",
        'self.vote in ("", sender) and not self.leader',
        "True",
    ),
    Mutant(
        "votes for a shorter log",
        "core",
        "is_granted = is_free and has_all",
        "is_granted = is_free",
    ),
    Mutant(
        "compares lengths before terms",
        "core",
        "(request.last_term, request.last_index) >= (self.log.last_term, self.log.last)",
        "request.last_index >= self.log.last",
    ),
    Mutant(
        "counts a vote of an earlier term",
        "core",
        "elif self.role is Role.CANDIDATE and answer.term == self.term:",
        "elif self.role is Role.CANDIDATE:",
    ),
    Mutant("half is a majority", "membership", "* 2 > len(self.voters)", "* 2 >= len(self.voters)"),
    Mutant(
        "commits what half have",
        "membership",
        "ordered[len(ordered) // 2]",
        "ordered[(len(ordered) - 1) // 2]",
    ),
    Mutant(
        "commits entries of earlier terms by counting (figure 8)",
        "core",
        "if index > self.commit and self.log.term_at(index) == self.term:",
        "if index > self.commit:",
    ),
    Mutant(
        "truncates on every append",
        "core",
        "if self.log.term_at(index) == entry.term:",
        "if index > self.log.last and self.log.term_at(index) == entry.term:",
    ),
    Mutant(
        "ignores the term of the previous entry",
        "core",
        "elif self.log.term_at(previous) != message.previous_term:",
        "elif previous > self.log.last:",
    ),
    Mutant(
        "commits beyond what was matched",
        "core",
        "min(message.commit, match))",
        "min(message.commit, self.log.last))",
    ),
    Mutant(
        "believes an answer of an earlier term",
        "core",
        "if self.role is not Role.LEADER or answer.term < self.term or progress is None:",
        "if self.role is not Role.LEADER or progress is None:",
    ),
    Mutant(
        "counts its own entries before they are stored",
        "core",
        "stored[self.member] = self._stored_index",
        "stored[self.member] = self.log.last",
    ),
    Mutant(
        "reads without asking the others",
        "core",
        "if at <= confirmed]",
        "]",
    ),
    Mutant(
        "reads before its term has a committed entry",
        "core",
        "if self._reads_new and self.commit >= self._term_first:",
        "if self._reads_new:",
    ),
    Mutant(
        "a truncated membership stays in force",
        "core",
        "while self._memberships[-1][0] >= index:",
        "while False:",
    ),
    Mutant(
        "changes members before the last change is committed",
        "core",
        "if self.membership_index > self.commit:\n            raise",
        "if False:\n            raise",
    ),
    Mutant(
        "changes members before its term has a committed entry",
        "core",
        "if self.commit < self._term_first:",
        "if False:",
    ),
    Mutant(
        "an old snapshot replaces a newer log",
        "core",
        "if index > self.commit and self.log.term_at(index) == term:",
        "if False:",
    ),
    Mutant(
        "a lost append is never noticed",
        "core",
        "previous = progress.next - 1 if progress.flow is not Flow.SNAPSHOT else 0",
        "previous = progress.match if progress.flow is Flow.STREAM and not entries else "
        "progress.next - 1 if progress.flow is not Flow.SNAPSHOT else 0",
    ),
    Mutant(
        "a removed voter does not campaign for its removal",
        "core",
        "return any(self.member in each.voters for _, each in self._memberships)",
        "return self.member in self.membership.voters",
    ),
    Mutant(
        "a forwarded command is taken in any term",
        "requests",
        "if message.term != self._core.term or not self._core.accepts:",
        "if not self._core.accepts:",
    ),
    Mutant(
        "a repeated message is taken again",
        "requests",
        "if message.number == number + 1:",
        "if message.number:",
    ),
    Mutant(
        "sends again what may still happen",
        "requests",
        "if term < entry.term",
        "if term <= entry.term",
    ),
    Mutant(
        "forgets commands of a lost leader",
        "requests",
        "self._queue = undone | self._queue",
        "pass",
    ),
)


def caught_by(mutant: Mutant, seeds: int) -> str | None:
    """What fails with this bug; None: nothing does."""
    with mutant.in_force():
        scenarios = Path(__file__).with_name("test_scenarios.py")
        options = ["-q", "-x", "--no-header", "--no-summary", "-p", "no:cacheprovider"]
        failed = pytest.ExitCode.TESTS_FAILED  # An error of pytest itself catches no bug.
        if not mutant.fault and pytest.main([str(scenarios), *options]) == failed:
            return "a scenario"
        for seed in range(seeds):
            try:
                World(seed, fault=mutant.fault).run()
            except (AssertionError, LookupError, TypeError) as error:
                return f"seed {seed}: {error}"[:100]
    return None


def main() -> int:
    """Try the mutants that the arguments name, or all. Return how many nothing has caught."""
    missed = 0
    for mutant in MUTANTS:
        if sys.argv[1:] and mutant.name not in sys.argv[1:]:
            continue
        found = caught_by(mutant, seeds=400)
        missed += found is None
        print(f"{'caught' if found else 'MISSED'}  {mutant.name}: {found}", flush=True)
    return missed


if __name__ == "__main__":
    raise SystemExit(main())
