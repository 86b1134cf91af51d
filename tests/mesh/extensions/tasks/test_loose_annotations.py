"""A value that does not fit its annotation is what 0.2 made of it, in the first run and on replay."""

from dataclasses import dataclass
from datetime import date
from functools import partial
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer import NotAsked, TaskContext, TaskFailed
from gossamer.mesh.extensions.tasks.api import handle
from gossamer.mesh.extensions.tasks.execution.attempt import RunningAttempt
from gossamer.mesh.extensions.tasks.journal import entries, values
from gossamer.sim import World
from tests.mesh.extensions.tasks.test_deterministic_replay import OneNode
from tests.mesh.extensions.tasks.test_faithful_values import Cat, Cents, Dog, Excluded, Keys, Order


@dataclass
class Kitten(Cat):
    weeks: int = 0


LOOSE = [  # the annotation, what the function returns, and what a step of 0.2 gave
    (dict[str, str], {"age": 7}, {"age": 7}),
    (str, None, None),
    (int, 1.5, 1.5),
    (None, 3, 3),
    (list, (1, 2), [1, 2]),
    (tuple[int, int], (1, 2, 3), [1, 2, 3]),
    (Literal["a"], "b", "b"),
    (pydantic.PositiveInt, -1, -1),
    (Annotated[list[Cat], msgspec.Meta(min_length=2)], [Cat("a")], [Cat("a")]),
    (Order, {"id": 1, "more": 2}, Order(id=1)),
    (Order, {"n": "many"}, {"n": "many"}),
    (Keys, {"a": 1, "b": 2}, {"a": 1}),
    (Cat, Cat(None), {"name": None}),
    (Cat, Dog("a"), Cat("a")),
    (Cat | Dog, Dog("a"), {"name": "a"}),
    (str | date, date(2026, 1, 1), "2026-01-01"),
]
DAMAGED = [  # 0.2 lost or changed these. The last column is what a `once` gives
    (bytes, "abcd", "abcd"),
    (Cents, Cents(n=1, id=1), {"n": 100, "id": 1}),
    (Cat, Kitten("a", 3), Cat("a")),
    (Excluded, Excluded(id=1, note="lost"), Excluded(id=1)),
]


def returning(wanted: Any, value: Any) -> Any:
    async def function() -> wanted:
        return value

    return function


def both_runs(world: World, work: Any, *answers: Any) -> list[Any]:
    """What ``work(ctx)`` gives before and after a restart."""
    seen = []

    async def job(ctx: TaskContext) -> None:
        seen.append(await work(ctx))
        await ctx.sleep(20.0)

    one = OneNode(world, job)
    world.run_for(2.0)
    for answer in answers:
        world.run(one.task.answer(answer))
        world.run_for(2.0)
    one.restart()
    one.result()
    return seen


@pytest.mark.parametrize(("kind", "cases"), [("step", LOOSE), ("once", LOOSE + DAMAGED)])
def test_a_loose_result_is_the_same_in_each_run(world: World, kind: str, cases: list[Any]) -> None:
    async def work(ctx: TaskContext) -> list[Any]:
        run = getattr(ctx, kind)
        return [await run(str(at), returning(wanted, value)) for at, (wanted, value, _) in enumerate(cases)]

    assert both_runs(world, work) == [[expected for _, _, expected in cases]] * 2


@pytest.mark.parametrize("case", DAMAGED)
def test_a_step_refuses_a_result_that_would_be_damaged(world: World, case: Any) -> None:
    with pytest.raises(TaskFailed, match="come back"):
        both_runs(world, lambda ctx: ctx.step("look", returning(*case[:2])))


def test_a_loose_result_keeps_its_new_id_and_is_logged(world: World, caplog: pytest.LogCaptureFixture) -> None:
    first, second = both_runs(world, lambda ctx: ctx.step("look", returning(Order, {"surplus": 1})))
    assert first.id == second.id
    assert "`surplus` would be lost" in caplog.text


def test_a_loose_result_of_a_partial_stays_plain(world: World) -> None:
    look = partial(returning(Keys, {"a": 1, "b": 2}))
    assert both_runs(world, lambda ctx: ctx.step("look", look)) == [{"a": 1, "b": 2}] * 2


@given(
    st.sampled_from([None, int, str, bool, list[int], dict[str, str], list[dict[str, int]] | None]),
    st.recursive(
        st.none() | st.booleans() | st.integers(-9, 9) | st.floats(-9, 9) | st.text(max_size=3),
        lambda inner: st.lists(inner) | st.dictionaries(st.text(max_size=3), inner),
        max_leaves=5,
    ),
)
def test_no_plain_annotation_refuses_or_changes_a_plain_result(wanted: Any, value: Any) -> None:
    result = values.encode_result(value, wanted)
    assert repr(values.decode_result(result.raw, wanted, result.reading)) == repr(value)


def test_entries_with_only_the_fields_of_0_2_are_read_loosely(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    write = RunningAttempt.write

    def write_as_0_2(attempt: RunningAttempt, operation: Any, entry: Any, **options: Any) -> Any:
        if isinstance(entry, entries.StepCompleted):
            entry = entries.StepCompleted(entry.name, entry.stored)
        return write(attempt, operation, entry, **options)

    monkeypatch.setattr(RunningAttempt, "write", write_as_0_2)
    monkeypatch.setattr(handle, "is_parts", lambda _: None)
    monkeypatch.setattr(values, "check_answer", lambda *_: None)

    async def work(ctx: TaskContext) -> list[Any]:
        return [await ctx.step("look", returning(int, 1.5)), await ctx.ask("Who?", returns=Cat)]

    assert both_runs(world, work, {"name": 7}) == [[1.5, {"name": 7}]] * 2


def test_the_items_of_a_plain_answer_may_be_loose(world: World) -> None:
    assert both_runs(world, lambda ctx: ctx.ask("Who?", returns=dict[str, str]), {"age": 7}) == [{"age": 7}] * 2


def test_a_validator_still_refuses_the_items_of_an_answer(world: World) -> None:
    digits = list[Annotated[str, pydantic.AfterValidator(int)]]
    assert both_runs(world, lambda ctx: ctx.ask("Which?", returns=digits), ["x"], ["1"]) == [[1]] * 2


@pytest.mark.parametrize(
    ("wanted", "answer", "strict"),
    [(list[int], ["a"], True), (list[int], {}, False), (list[Literal["a"]], ["b"], False), (Keys, {"a": "x"}, False)],
)
def test_other_unfit_answers_are_refused(world: World, wanted: Any, answer: Any, strict: bool) -> None:
    async def job(ctx: TaskContext) -> None:
        await ctx.ask("Which?", returns=wanted)

    one = OneNode(world, job)
    world.run_for(1.0)
    with pytest.raises(NotAsked, match="another type"):
        world.run(one.task.answer(answer, strict=strict))


def test_an_argument_may_have_a_loose_field(world: World) -> None:
    async def job(pet: dict) -> dict:
        return pet

    assert OneNode(world, job, {"pet": Cat(None)}).result() == {"name": None}
