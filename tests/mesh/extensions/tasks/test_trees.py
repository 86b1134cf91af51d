"""A tree of tasks is one unit: a retry resumes all of it, and its questions are answered at the root."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Any

import pytest

from gossamer import AlreadyAnswered, Fatal, NotAsked, TaskContext
from gossamer.mesh.extensions.tasks.api.handle import cancel_for_parent
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import events_of, result_of, start, submit
from tests.mesh.extensions.tasks.test_retry import replies
from tests.mesh.extensions.tasks.test_second_runs import Program


def check_generated_tree(seed: int) -> None:
    """Each task pays, and each leaf asks for its own path. Some fail once. Only the root is answered and retried."""
    rng = Random(seed)
    paths = ["r"]
    for number in range(rng.randint(2, 6)):
        paths.append(f"{rng.choice(paths)}{number}")
    seconds = {path: rng.choice([0.0, 0.02, 1.0, 3.0]) for path in paths}
    failing = set(rng.sample(paths, 2))
    paid, answered = Counter[str](), Counter[str]()

    async def pay(path: str) -> None:
        paid[path] += 1
        await asyncio.sleep(seconds[path])

    async def branch(ctx: TaskContext, path: str) -> list[str]:
        children = [await ctx.submit("branch", {"path": it}, name=it) for it in paths if it[:-1] == path]
        await ctx.once("pay", pay, path)
        if path in failing:
            failing.remove(path)
            raise Fatal("down")
        if not children:
            return [await ctx.ask("who?", path)]
        return [path, *(found for below in await asyncio.gather(*children) for found in below)]

    with World(seed) as world:
        node, *workers = start(world, 3, lambda agent: agent.task("branch")(branch), workers={"n2", "n3"})
        task = submit(world, node, "branch", path="r")
        while (status := world.run(task.refresh())).state != "completed":
            assert world.now < 300, (task.reason, status.error)
            if status.state == "failed":
                world.run(task.retry())
            elif rng.random() < 0.15:
                worker = rng.choice(workers)
                worker.stop()
                worker.restart()
            elif asked := status.question:
                with suppress(AlreadyAnswered, NotAsked):
                    world.run(task.answer(asked.data))
                    answered[asked.data] += 1
            world.run_for(rng.choice([0.05, 2.0]))
        assert sorted(status.result) == sorted(paths)
        assert paid == Counter(paths) and set(answered.values()) == {1}


@pytest.mark.parametrize("seed", range(2))
def test_a_tree_is_steered_at_its_root_and_pays_once(seed: int) -> None:
    check_generated_tree(seed)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(2, 120))
def test_a_tree_is_steered_at_its_root_for_many_seeds(seed: int) -> None:
    check_generated_tree(seed)


def failed_parent(world: World, work: str, cleanup: str, effects: list[str]) -> Program:
    async def kid(ctx: TaskContext) -> None:
        await getattr(ctx, work)("do", effects.append, "do")
        try:
            await ctx.sleep(20)
        finally:
            await getattr(ctx, cleanup)("undo", effects.append, "undo")

    async def parent(ctx: TaskContext) -> None:
        child = await ctx.submit("kid")
        await ctx.sleep(2)
        if ctx.attempt == 1:
            raise Fatal("down")
        await child

    program = Program(world, parent, kid)
    program.fails("down")
    program.restart(5.0)
    world.run(program.task.retry())
    return program


@pytest.mark.parametrize(("work", "wanted"), [("step", "do undo do undo"), ("once", "do undo undo")])
def test_a_child_that_has_cleaned_up_begins_anew_unless_that_repeats_a_once(
    world: World, work: str, wanted: str
) -> None:
    failed_parent(world, work, "step", effects := []).result()
    assert effects == wanted.split()


def test_a_child_that_has_refunded_continues_only_if_a_person_retries_it(world: World) -> None:
    program = failed_parent(world, "once", "once", effects := [])
    program.fails("its clean-up has run 'undo'")
    (child,) = world.run(program.task.refresh()).children
    world.run(program.node.node.task(child.id).retry())
    program.retried()
    assert effects == ["do", "undo"]


def test_a_child_whose_cancel_was_recorded_as_final_does_not_pay_again(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """0.3 recorded each cancel so, and 0.4 did beside a member of 0.3."""
    monkeypatch.setattr(
        "gossamer.mesh.extensions.tasks.execution.children.cancel_for_parent",
        lambda task, by, is_resumable: cancel_for_parent(task, by, is_resumable=False),
    )
    failed_parent(world, "once", "step", effects := []).fails("recorded as final")
    assert effects == ["do", "undo"]


async def parent(ctx: TaskContext, detached: bool = False) -> Any:
    child = await ctx.submit("kid", detached=detached)
    await ctx.sleep(5)
    return await child


def test_one_answer_counts_when_the_root_and_the_child_are_answered_at_once(world: World) -> None:
    async def kid(ctx: TaskContext) -> str:
        return await ctx.ask("size?", bytes(200_000), returns=str)

    a, b, _ = start(world, 3, lambda agent: [agent.task(it.__name__)(it) for it in (parent, kid)])
    root = submit(world, a, "parent")
    world.run_until(lambda: root.state == "waiting_input")
    asked = world.run(root.refresh()).question
    assert (asked.name, asked.text, len(asked.data)) == ("kid/size?", "size?", 200_000)
    with pytest.raises(NotAsked, match="another type"):
        world.run(root.answer(5, question="size?"))
    child = b.node.task(root.status.children[0].id)
    assert world.run(replies(root.answer("M"), child.answer("L"))) == ["AlreadyAnswered", "NoneType"]
    result = result_of(world, a, root)
    assert [event.value for event in world.run(events_of(root)) if event.text.startswith("answered")] == [result]


def test_a_detached_child_shows_its_question_from_the_wait_until_its_timeout(world: World) -> None:
    async def kid(ctx: TaskContext) -> None:
        with suppress(TimeoutError):
            await ctx.ask("size?", timeout=10)
        await ctx.sleep(60)

    task = Program(world, parent, kid, arguments={"detached": True}).task
    for wanted in ([], ["kid/size?"], []):
        world.run_for(4.0)
        assert [asked.name for asked in world.run(task.refresh()).open_questions] == wanted


@dataclass
class Size:
    number: int

    def __post_init__(self) -> None:
        if self.number < 0:
            raise ValueError("negative")


def test_the_root_asks_again_when_the_child_refuses_an_answer(world: World) -> None:
    async def kid(ctx: TaskContext) -> int:
        return (await ctx.ask("size?", returns=Size)).number

    program = Program(world, parent, kid)
    task = program.task
    for number in (-1, 3):
        world.run_until(lambda: task.question)
        world.run(task.answer({"number": number}))
    assert program.result() == 3
