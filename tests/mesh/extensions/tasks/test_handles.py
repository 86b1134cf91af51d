"""What a ``TaskHandle`` shows: questions, provisional ends; and that it stops following when it is dropped."""

from __future__ import annotations

import asyncio

import pytest

from gossamer import Agent, NotAsked, TaskContext
from gossamer.sim import World
from tests import inside
from tests.mesh.extensions.tasks.support import Shop, events_of, owner_of, start, submit


def test_a_question_with_a_name_shows_its_text(world: World) -> None:
    def define(agent: Agent) -> None:
        @agent.task("twice")
        async def twice(ctx: TaskContext) -> list:
            return [await ctx.ask("Send it?"), await ctx.ask("Send it?", "draft", name="again")]

    a, b = start(world, 2, define)
    task = submit(world, a, "twice")
    for name in ("Send it?", "again"):
        world.run_until(lambda name=name: task.question == name)
        world.run(task.answer(name))
    events = world.run(events_of(b.node.task(task.id)))
    asked = [(each.text, each.question, each.value) for each in events if each.question is not None]
    assert asked == [("Send it?", "Send it?", None), ("again", "Send it?", "draft")]


def test_of_two_open_questions_the_other_is_shown_after_an_answer(world: World) -> None:
    def define(agent: Agent) -> None:
        @agent.task("both")
        async def both(ctx: TaskContext) -> list:
            return await asyncio.gather(ctx.ask("legal", returns=bool | None), ctx.ask("budget", returns=int))

    (node,) = start(world, 1, define)
    task = submit(world, node, "both")
    world.run_until(lambda: sorted(task.questions) == ["budget", "legal"])
    with pytest.raises(NotAsked, match="another type"):
        world.run(task.answer("no", question="legal"))
    world.run(task.answer(False, question="legal"))
    assert (task.state, task.questions) == ("waiting_input", ["budget"])
    world.run(task.answer(5))
    assert world.run(task.result()) == [False, 5]


def test_a_dropped_handle_stops_following(world: World) -> None:
    a, *_ = start(world, 3, Shop(), workers=["n2"])
    task = a.node.task(submit(world, a, asks=True).id)
    world.run_until(lambda handle=task: handle.question)
    world.run_for(11.0)
    assert inside.watched_records(a.node)
    del task
    world.run_for(11.0)
    assert not inside.watched_records(a.node)


def ended_in_a_minority(world: World, workers: list[str]):
    """The handle of a task whose owner was cut off, and has ended it when its question timed out. The majority has an
    answer. The cut has just ended."""

    def define(agent: Agent) -> None:
        @agent.task("offer")
        async def offer(ctx: TaskContext) -> str:
            try:
                return await ctx.ask("accept?", timeout=20.0)
            except TimeoutError:
                return "no answer"

    nodes = start(world, 3, define, workers)
    task = submit(world, nodes[0], "offer")
    world.run_for(1.0)
    owner = owner_of(world, task)
    task, other = owner.node.task(task.id), next(each for each in nodes if each is not owner)
    with world.partition([owner]):
        world.run_for(8.0)
        world.run(other.node.task(task.id).answer("yes"))
        assert world.run(task.result(50.0)) == "no answer" and task.known.is_provisional
        assert [(each.state, each.provisional) for each in world.run(owner.node.tasks())] == [("completed", True)]
    return task


@pytest.mark.parametrize(
    "workers",
    [["n1", "n2", "n3"], ["n1"]],
)
def test_an_answer_of_the_majority_replaces_the_end_of_a_minority(world: World, workers: list[str]) -> None:
    task = ended_in_a_minority(world, workers)
    world.run_until(lambda: task.status.is_over and not task.status.is_provisional, within=60.0)
    assert world.run(task.result()) == "yes"
    assert world.run(events_of(task))[-1].value == "yes"


@pytest.mark.parametrize("state", ["completed", "failed"])
@pytest.mark.parametrize("members", [1, 2, 4])
def test_an_end_that_a_majority_has_is_never_listed_as_provisional(world: World, members: int, state: str) -> None:
    def define(agent: Agent) -> None:
        @agent.task("divide", retries=0)
        async def divide(ctx: TaskContext, by: int) -> float:
            return 1 / by

    nodes = start(world, members, define)
    for each in nodes:
        task = submit(world, each, "divide", by=int(state == "completed"))
        world.run_until(lambda task=task: task.status.is_over)
        assert {(each.state, each.provisional) for each in world.run(each.node.tasks())} == {(state, False)}


def test_a_provisional_result_is_read_again(world: World) -> None:
    task = ended_in_a_minority(world, ["n1", "n2", "n3"])
    world.run_for(15.0)
    assert world.run(task.result()) == "yes"
