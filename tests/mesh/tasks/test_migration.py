"""Tasks in records of format 2 move to records with named keepers. ``tests/released`` has real data of that format."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from mesh import AlreadyAnswered, TaskCanceled, TaskFailed
from mesh.work.tasks.entries import EMPTY_NAME, NOTHING, OnceStarted, StepCompleted
from mesh.work.tasks.format_2 import read_entry
from mesh.work.tasks.store import TaskStore
from sim import World
from tests.mesh.tasks.support import Shop, holders_of, result_of, start, step_until, submit, waiting_order


@contextmanager
def upgrade(world: World) -> Iterator[None]:
    """In this block tasks are written in format 2. Then all nodes are killed."""
    with (
        patch.object(TaskStore, "needs_format_2", return_value=True),
        patch.object(TaskStore, "may_migrate", return_value=False),
    ):
        yield
        for each in world.nodes:
            each.kill()


def restart(*nodes) -> None:
    for each in nodes:
        each.restart()


def test_tasks_continue_with_their_steps_answers_and_requests(world: World) -> None:
    a, *_ = nodes = start(world, 3, shop := Shop())
    with upgrade(world):
        waiting, answered, canceled = (waiting_order(world, a, key) for key in "abc")
        paying = submit(world, a, pay_s=60.0)
        world.run_until(lambda: shop.ran["pay"])
        world.run(answered.pause())
        world.run(answered.answer(True))
        assert not holders_of(world, waiting)
    restart(*nodes)
    world.run(a.node.task(canceled.id).cancel())
    world.run_for(5.0)
    assert submit(world, a, key="a", steps=1, asks=True).id == waiting.id and holders_of(world, waiting) == nodes
    with pytest.raises(AlreadyAnswered):
        world.run(a.node.task(answered.id).answer(False))
    assert shop.ran == {"step 0": 3, "pay": 1}
    world.run(a.node.task(answered.id).resume())
    world.run(a.node.task(waiting.id).answer(True))
    assert [result_of(world, a, each) for each in (waiting, answered)] == ["pay", "pay"]
    with pytest.raises(TaskCanceled):
        result_of(world, a, canceled)
    with pytest.raises(TaskFailed, match="Uncertain"):
        result_of(world, a, paying)
    assert shop.ran == {"step 0": 3, "pay": 3} and len(world.run(a.node.tasks())) == 4


@pytest.mark.parametrize("keep", [3600.0, 30.0])
def test_a_member_that_returns_with_the_old_record_does_not_run_it_again(world: World, keep: float) -> None:
    a, b, c = start(world, 3, shop := Shop(keep=keep))
    with upgrade(world):
        task = submit(world, a, steps=3)
        world.run_for(1.5)
    restart(a, b)
    assert result_of(world, a, task) == "pay"
    world.run_for(70.0)
    ran = shop.ran.copy()
    restart(c)
    world.run_for(45.0)
    assert shop.ran == ran and not holders_of(world, task)


@pytest.mark.parametrize("after_ms", [0, 2, 4, 8])
def test_a_migration_that_is_cut_short_gives_one_task(world: World, after_ms: int) -> None:
    a, *_ = nodes = start(world, 3, shop := Shop())
    with upgrade(world):
        task = submit(world, a, steps=3)
        world.run_for(1.5)
    restart(*nodes)
    step_until(world, lambda: holders_of(world, task))
    world.run_for(after_ms / 1000)
    for each in nodes:
        each.kill()
    restart(*nodes)
    assert result_of(world, a, task) == "pay"
    world.run_for(45.0)
    assert shop.ran["step 0"] == shop.ran["pay"] == 1 and len(world.run(a.node.tasks())) == 1


def test_a_once_that_format_2_has_stored_without_a_name_is_found_under_its_name_of_today() -> None:
    for stored in (OnceStarted(""), StepCompleted("", NOTHING)):
        assert read_entry(SimpleNamespace(body=stored)).name == EMPTY_NAME
