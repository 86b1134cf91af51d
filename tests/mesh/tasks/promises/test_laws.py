"""The laws themselves: they accept correct histories, and find forgeries."""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from typing import Any

import pytest

from tests.mesh.tasks.promises.case import Case, Job, Kill
from tests.mesh.tasks.promises.generator import case_of
from tests.mesh.tasks.promises.laws import violations
from tests.mesh.tasks.promises.ledger import History
from tests.mesh.tasks.promises.program import Ask, Once, Sleep, Step
from tests.mesh.tasks.promises.simulation import simulate

pytestmark = pytest.mark.pure


@cache
def correct() -> History:
    job = Job((Step("s1"), Ask("q2", "int"), Sleep("z3", 5.0), Once("o4")))
    return simulate(Case((job,), faults=(Kill(after=3.0),)))


@pytest.mark.parametrize("seed", range(5))
def test_simple_programs_without_faults_break_no_law(seed: int) -> None:
    assert not violations(simulate(replace(case_of(seed, simple=True), faults=())))


def test_a_task_that_moves_breaks_no_law() -> None:
    assert len({each.process for each in correct().all("start")}) == 2
    assert not violations(correct())


@pytest.mark.parametrize(
    ("law", "kind", "details"),
    [
        ("one answer", "answer", {"value": "99"}),
        ("a branch stays", "begin", {"path": {"s1": "!Declined"}}),
        ("no task lost", "read", {"state": "unknown"}),
        ("values", "finish", {"token": "another"}),
        ("errors", "outcome", {"outcome": "!KeyError"}),
        ("cause of the end", "read", {"state": "canceled"}),
        ("events", "read", {"events": [(1, "pending", None), (3, "completed", None)]}),
        ("epochs", "start", {"epoch": 1}),
        ("every task ends", "read", {"state": "pending", "over": False}),
    ],
)
def test_a_forgery_is_found(law: str, kind: str, details: dict[str, Any]) -> None:
    history = correct()
    entries = [replace(each, details=each.details | details) if each.kind == kind else each for each in history.entries]
    assert law in {each.law for each in violations(replace(history, entries=entries))}
