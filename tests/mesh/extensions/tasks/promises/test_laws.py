"""The laws themselves: they accept correct histories, and find forgeries."""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from typing import Any

import pytest

from tests.mesh.extensions.tasks.promises.case import Case, Job, Kill
from tests.mesh.extensions.tasks.promises.generator import case_of
from tests.mesh.extensions.tasks.promises.laws import violations
from tests.mesh.extensions.tasks.promises.ledger import History
from tests.mesh.extensions.tasks.promises.program import Ask, Child, Once, Options, Sleep, Step
from tests.mesh.extensions.tasks.promises.simulation import simulate

pytestmark = pytest.mark.pure


@cache
def correct() -> History:
    job = Job((Step("s1"), Child("k5", 99.0, awaited=False), Ask("q2", "int"), Sleep("z3", 5.0), Once("o4")))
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
        ("one child", "child", {"id": "another"}),
        ("epochs", "start", {"epoch": 1}),
        ("every task ends", "read", {"state": "pending", "over": False}),
    ],
)
def test_a_forgery_is_found(law: str, kind: str, details: dict[str, Any]) -> None:
    history = correct()
    entries = [replace(each, details=each.details | details) if each.kind == kind else each for each in history.entries]
    assert law in {each.law for each in violations(replace(history, entries=entries))}


def test_a_child_that_outlives_its_parent_is_found() -> None:
    history = correct()
    (id,) = {each.id for each in history.all("submitted")}
    forged = {"children": {id: "scheduled"}}
    entries = [replace(it, details=it.details | forged) if it.kind == "read" else it for it in history.entries]
    assert [each.law for each in violations(replace(history, entries=entries))] == ["children end"]


@pytest.mark.parametrize("other", [Options(retries=0), Options(retries=4), Options(1, backoff=3.0), Options(1, 0.1)])
def test_a_step_that_ignores_its_options_is_found(other: Options) -> None:
    step = Step("s1", 0.5, fails=99, options=Options(retries=1))
    history = simulate(Case((Job((step,)),), nodes=1))
    assert not violations(history)
    jobs = (Job((replace(step, options=other),)),)
    assert "step options" in {each.law for each in violations(replace(history, jobs=jobs))}
