"""Faults of the release 0.2, put back into the engine of tasks. The property in ``promises`` finds each.

``python -m tests.sim.mutants.tasks [NAME …]`` searches for seeds that catch them, as is needed after a change of the
generator. Exit code 1: one lives.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import cache
from itertools import islice
from typing import Any
from unittest.mock import AsyncMock, patch

from gossamer.mesh.core.context_members import ContextMembers
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.records import writer
from gossamer.mesh.extensions.records.members import Members
from gossamer.mesh.extensions.records.records import Records
from gossamer.mesh.extensions.records.repair import Repair
from gossamer.mesh.extensions.records.store import RecordStore
from gossamer.mesh.extensions.tasks.engine import Engine
from gossamer.mesh.extensions.tasks.execution.attempt import RunningAttempt
from gossamer.mesh.extensions.tasks.journal import reducer, values
from gossamer.mesh.extensions.tasks.journal.entries import StepFailed, TimedOut
from gossamer.mesh.extensions.tasks.journal.status import Status
from tests.mesh.extensions.tasks.promises.generator import case_of
from tests.mesh.extensions.tasks.promises.laws import violations
from tests.mesh.extensions.tasks.promises.simulation import simulate
from tests.sim.mutants.mutant import Breakage

SEEDS_MAX = 2000


@dataclass(frozen=True)
class TaskMutant:
    """``law`` breaks with each of ``seeds``. They are several, since a change of timing may let one case miss it."""

    breaks: Callable[[], AbstractContextManager[None]]
    law: str
    seeds: tuple[int, ...]

    def is_caught_by(self, seed: int) -> bool:
        with self.breaks():
            return any(each.law == self.law for each in violations(simulate(case_of(seed))))


TASK_MUTANTS: dict[str, TaskMutant] = {}


def mutant(law: str, *seeds: int) -> Callable[[Breakage], Breakage]:
    def register(breakage: Breakage) -> Breakage:
        TASK_MUTANTS[breakage.__name__.replace("_", "-")] = TaskMutant(contextmanager(breakage), law, seeds)
        return breakage

    return register


@mutant("once at most once", 25, 32, 44)
def one_copy_is_an_acknowledgement() -> Iterator[None]:
    """A write counts when any keeper has it, also the start of a ``once``."""
    with (
        patch.object(writer, "is_majority", lambda config, members: any(each in members for each in config.members)),
        patch.object(Members, "missing", lambda self, config: []),
    ):
        yield


@mutant("no revival", 21, 67, 179)
def old_copy_revives_a_task() -> Iterator[None]:
    """A keeper that has forgotten a record takes it back from a member that returns."""
    with patch.object(RecordStore, "was_removed", lambda self, key: False):
        yield


@mutant("a branch stays", 43, 55, 186)
def failed_steps_are_not_recorded() -> Iterator[None]:
    """A replay runs a step again that has failed."""
    apply, init = reducer._apply, RunningAttempt.__init__

    def forget(status: Status, name: str) -> None:
        outcome = status.outcomes.get(name)
        if outcome is not None and isinstance(outcome.entry, StepFailed) and name not in status.onces.begun:
            del status.outcomes[name]

    def overwrite(self: Status, entry: Any) -> None:
        forget(self, getattr(entry, "name", ""))
        apply(self, entry)

    def begin(self: RunningAttempt, own: Any, *limits: Any, **named: Any) -> None:
        for name in [*own.journal.status.outcomes]:
            forget(own.journal.status, name)
        init(self, own, *limits, **named)

    with patch.object(reducer, "_apply", overwrite), patch.object(RunningAttempt, "__init__", begin):
        yield


@mutant("no task lost", 103, 152, 86)
def no_hand_over() -> Iterator[None]:
    """A node that stops in order takes its records along."""
    with (
        patch.object(Repair, "hand_over", AsyncMock()),
        patch.object(ContextMembers, "announce", lambda self, status: None),
    ):
        yield


@mutant("one answer", 1297, 1633, 500)
def late_answer_is_accepted() -> Iterator[None]:
    """An answer replaces the timeout of its question."""
    refusal, init = Status.answer_refusal, Engine.__init__

    def accept(self: Status, name: str) -> Any:
        outcome = self.outcomes.get(name)
        if outcome is not None and isinstance(outcome.entry, TimedOut) and not self.is_over:
            del self.outcomes[name]
        return refusal(self, name)

    def without_clock(self: Engine, *arguments: Any) -> None:
        init(self, *arguments)
        self.now_ms = AsyncMock(return_value=0)

    with patch.object(Status, "answer_refusal", accept), patch.object(Engine, "__init__", without_clock):
        yield


@mutant("values", 4, 0, 2)
def step_results_are_shared() -> Iterator[None]:
    """A replay on the same node returns the object that the function got before."""
    decode, shared = values.decode, cache(values.decode)
    with patch.object(values, "decode", lambda raw, *wanted: (shared if wanted else decode)(raw, *wanted)):
        yield


@mutant("no task lost", 9, 16, 22)
def submit_does_not_wait_for_the_mesh() -> Iterator[None]:
    """A script that has just started keeps its task by itself, and exits."""
    with (
        patch.object(Context, "wait_for", AsyncMock()),  # also in its stop, which would hand the task over
        patch.object(Records, "_check_placement", lambda self, id, keepers: None),
    ):
        yield


def main(names: list[str]) -> bool:
    """Print the first three seeds that catch each mutant; whether all were caught."""
    found = {}
    for name in names or TASK_MUTANTS:
        found[name] = [*islice(filter(TASK_MUTANTS[name].is_caught_by, range(SEEDS_MAX)), 3)]
        print(f"{name}: {found[name] or 'LIVES'}", flush=True)
    return all(found.values())


if __name__ == "__main__":
    sys.exit(not main(sys.argv[1:]))
