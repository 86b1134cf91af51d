"""Which question an answer goes to, which end a result waits for, and which agent runs a submitted function."""

from __future__ import annotations

from typing import Any

import pytest

from gossamer import Agent, AlreadyAnswered, NotAsked, TaskContext
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import Shop, start, submit
from tests.mesh.extensions.tasks.test_second_runs import Program


async def close(ctx: TaskContext) -> list[Any]:
    return [await ctx.ask("remind?"), await ctx.ask("delete?")]


async def read(task: Any, how: str) -> Any:
    status = await task.refresh()
    if how == "events":
        return await anext(event async for event in task.events(status.seq - 1))
    return status.open_questions if how == "status" else getattr(task, how)


@pytest.mark.parametrize("how", ["question", "questions", "status", "events"])
def test_a_late_answer_does_not_count_for_the_next_question(world: World, how: str) -> None:
    program = Program(world, close)
    world.run_for(1.0)
    world.run(read(late := program.task, how))
    world.run(program.task.answer("first"))
    world.run_for(1.0)
    for unrelated in ("state", "reason"):
        world.run(read(late, unrelated))
        with pytest.raises(AlreadyAnswered, match="remind"):
            world.run(late.answer("late"))
    world.run(read(late, how))
    world.run(late.answer("second"))
    assert program.result() == ["first", "second"]


@pytest.mark.parametrize("how", ["question", "state"])
def test_after_its_own_answer_a_handle_answers_the_question_that_it_waited_for(world: World, how: str) -> None:
    task = Program(world, close).task
    for value in (1, 2):
        world.run_until(lambda: task.question if how == "question" else task.state == "waiting_input")
        world.run(task.answer(value))
    assert world.run(task.result()) == [1, 2]


@pytest.mark.parametrize("is_same_handle", [False, True])
def test_a_repeated_answer_does_not_count_for_a_question_that_was_not_read(world: World, is_same_handle: bool) -> None:
    program = Program(world, close)
    world.run_for(1.0)
    world.run((first := program.task).answer("yes"))
    world.run_for(1.0)
    second = first if is_same_handle else program.task
    with pytest.raises(NotAsked, match=r"question='delete\?'"):
        world.run(second.answer("yes"))
    world.run(second.answer("no", question="delete?"))
    assert program.result() == ["yes", "no"]


def test_a_provisional_result_comes_after_a_minute_and_a_firm_one_after_the_cut(world: World, caplog) -> None:
    async def nap(ctx: TaskContext) -> str:
        await ctx.sleep(3)
        return "done"

    node, *_ = start(world, 3, lambda agent: agent.task("nap")(nap), workers={"n1"})
    task = submit(world, node, "nap")
    world.run_for(1.0)
    with world.partition([node]):
        usual, firm = world.start(task.result()), world.start(task.result(firm=True))
        world.run_until(lambda: task.known.is_provisional, within=60.0)
        world.run_for(58.0)
        assert not usual.done()
        world.run_for(4.0)
        assert usual.result() == "done" and "is provisional" in caplog.text
        assert world.run(task.result(0)) == "done"
        with pytest.raises(TimeoutError, match="provisional"):
            world.run(task.result(5, firm=True))
        assert not firm.done()
    world.run_until(firm.done, within=60.0)
    assert firm.result() == "done"


def cache(name: str) -> tuple[Agent, Any]:
    agent = Agent(name, max_concurrency=1)

    @agent.task("cleanup")
    async def clear_cache(ctx: TaskContext, seconds: float = 0.0) -> str:
        await ctx.sleep(seconds)
        return name

    return agent, clear_cache


def test_a_function_prefers_its_agent_and_then_one_with_the_same_function(world: World) -> None:
    own, clear_cache = cache("cache")
    rival = Agent("accounts")
    rival.task("cleanup")(lambda seconds=0: "deleted")
    a, b, c = world.spawn(3)
    a.node.add(own)
    b.node.add(rival)
    world.run_for(2.0)
    tasks = [world.run(c.node.submit(clear_cache, key=str(number))) for number in range(8)]
    assert {world.run(task.result()) for task in tasks} == {"cache"}
    assert world.run(c.node.submit("cleanup", key="0", agent="accounts")).id == tasks[0].id

    task = world.run(c.node.submit(clear_cache, {"seconds": 5}))
    world.run_for(1.0)
    c.node.add(cache("cache-2")[0])
    world.run_for(1.0)
    a.stop()
    assert world.run(task.result()) == "cache-2"


def test_a_deploy_that_renames_the_agent_and_moves_the_function_strands_no_task(world: World) -> None:
    old, clear_cache = cache("cache")
    new = Agent("renamed")
    new.task("cleanup")(lambda seconds=0: "moved")
    a, b, c = world.spawn(3)
    a.node.add(old)
    b.node.add(new)
    world.run_for(2.0)
    task = world.run(c.node.submit(clear_cache, delay=5))
    a.stop()
    assert world.run(task.result()) == "moved"


def test_the_only_agent_runs_a_function_that_was_declared_for_another(world: World) -> None:
    (node,) = start(world, 1, Shop())
    stub = Agent("stubs").task("order")(lambda: None)
    assert world.run(world.run(node.node.submit(stub)).result()) == "pay"
