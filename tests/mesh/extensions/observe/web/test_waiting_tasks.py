"""A task that waits can be found, counted and explained, whatever it waits for."""

from __future__ import annotations

import asyncio

from gossamer import Agent, TaskContext
from gossamer.mesh.extensions.tasks.control import TaskList, TaskShow
from gossamer.mesh.extensions.tasks.page_requests import Questions
from gossamer.sim import World
from tests.mesh.extensions.observe.metrics.samples import Scrape


def test_the_inbox_has_an_open_question_in_each_state_of_its_task(world: World) -> None:
    first, worker, _ = world.spawn(3)
    agent = Agent("a")

    @agent.task("pay")
    async def pay(ctx: TaskContext) -> int:
        return await ctx.ask("Pay?", returns=int)

    worker.node.add(agent)
    world.run_for(3)
    paused, _ = (world.run(first.node.submit("pay")) for _ in range(2))
    world.run(first.node.submit("offered by no agent"))
    world.run_for(2)
    world.run(paused.pause())
    world.run_for(2)
    worker.kill()  # after an orderly stop, a task that only waits keeps its state
    world.run_for(15)
    listed = world.run(TaskList(is_asking=True, limit=2).answer(first.node))
    assert sorted(each["state"] for each in listed["tasks"]) == ["paused", "recovering"] and not listed["has_more"]
    inbox = world.run(Questions().answer(first.node))["tasks"]
    assert [question["text"] for each in inbox for question in each["questions"]] == ["Pay?"] * 2


def test_a_task_is_paused_before_it_starts(world: World) -> None:
    node = world.spawn(1)[0].node
    task = world.run(node.submit("offered by no agent"))
    for command, state in ((task.pause, "paused"), (task.resume, "pending")):
        world.run(command())
        shown = world.run(TaskShow(task.id).answer(node))
        assert (shown["state"], shown["pause_requested"]) == (state, state == "paused")
        assert [each.id for each in world.run(node.tasks(state=shown["state"]))] == [task.id]


def test_tasks_that_have_woken_are_counted_once_and_name_the_slot(world: World) -> None:
    first, worker = world.spawn(2)
    agent = Agent("a")

    @agent.task("nap", max_concurrency=1)
    async def nap(ctx: TaskContext) -> None:
        await ctx.sleep(5)
        await ctx.step("work", asyncio.sleep, 10)

    worker.node.add(agent)
    world.run_for(3)
    tasks = [world.run(first.node.submit("nap", key=key)) for key in "aabc"][1:]
    assert Scrape(first)("tasks_submitted_total") == 3
    for waiting in (2, 1, 0):
        world.run_for(10)
        assert Scrape(first, worker)("task_queue_length") == waiting
        assert sum("slot" in world.run(TaskShow(each.id).answer(first.node))["reason"] for each in tasks) == waiting
