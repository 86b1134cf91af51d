"""What finished tasks leave behind, and whom a task costs anything: counts, so no machine's speed matters."""

from __future__ import annotations

import asyncio
import gc
import os
import sys
import weakref
from collections import Counter
from contextlib import AbstractContextManager, AsyncExitStack, nullcontext
from pathlib import Path

import pytest

from gossamer import Agent, CallInfo, Node, NodeConfig, NodeId, StateConfig, TaskContext
from gossamer.mesh.extensions.agents.waiting import HOLDER
from gossamer.sim import World
from tests import inside

TASKS = int(os.environ.get("GOSSAMER_TASKS", "1000"))  # `make soak` takes ten thousand
AT_ONCE = 100
pytestmark = pytest.mark.timeout(300 + TASKS / 10)


def echoes() -> Agent:
    agent = Agent("echoes")

    @agent.task("echo")
    async def echo(ctx: TaskContext, number: int) -> int:
        return number

    return agent


@pytest.mark.slow
async def test_finished_tasks_leave_no_memory_and_no_task_behind(tmp_path: Path, monkeypatch) -> None:
    for limit in ("blobs.placement.REMEMBERED_MAX", "records.store.RECENT_MAX"):  # caches: full at once
        monkeypatch.setattr(f"gossamer.mesh.extensions.{limit}", AT_ONCE)
    common = {"secret": "the secret of one test", "mesh": "tasks", "listen": "127.0.0.1:0", "discovery": False}
    async with AsyncExitStack() as stack:
        nodes = list[Node]()
        for name in ("one", "two", "three"):
            bootstrap = nodes[0].addresses if nodes else ()
            node = Node(name, bootstrap=bootstrap, data=str(tmp_path / name), **common)
            nodes.append(await stack.enter_async_context(node))
            node.add(echoes())
        await nodes[0].wait_for_members(3, timeout=60)

        async def run(count: int) -> None:
            numbers = iter(range(count))

            async def go_on() -> None:
                for number in numbers:
                    assert await (await nodes[number % 3].submit("echo", number)) == number

            await asyncio.gather(*(go_on() for _ in range(AT_ONCE)))

        async def held() -> int:
            """Blocks of up to 512 bytes that Python holds, once only the nodes' own tasks of asyncio are left: about
            50, 8 for a link. To count them is free; to trace them makes everything three times as slow."""
            async with asyncio.timeout(60):
                while len(asyncio.all_tasks()) > AT_ONCE:  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
            gc.collect()
            return sys.getallocatedblocks()

        await run(5 * AT_ONCE)
        blocks = await held()
        for _ in range(6):  # a cache may fill once more; what leaks grows each time
            before = blocks
            await run(TASKS)
            blocks = await held()
            if blocks - before < TASKS:
                break
        assert blocks - before < TASKS, "less than an object for each task"


async def test_an_attempt_is_freed_without_the_garbage_collector() -> None:
    """It has some 30 objects, and collections take a tenth of the time of short tasks."""
    agent, attempts = Agent("echoes"), weakref.WeakSet()

    @agent.task("note")
    async def note(ctx: TaskContext) -> None:
        attempts.add(HOLDER.get()())

    async with Node(listen="127.0.0.1:0", discovery=False, secret="the secret of one test") as node:
        node.add(agent)
        gc.disable()
        try:
            for _ in range(20):
                await (await node.submit("note"))
            assert len(attempts) <= 2
        finally:
            gc.enable()


@pytest.mark.slow
def test_disks_have_no_more_than_finished_tasks_may_take_while_a_member_is_away(world: World, monkeypatch) -> None:
    kept_max, rounds, of_each = 60, 15, 20
    monkeypatch.setattr("gossamer.mesh.extensions.records.retention.YOUNG_MS", 0)
    monkeypatch.setattr("gossamer.mesh.extensions.records.removals.RIVALS_MS", 0)  # it must stay below that
    nodes = world.spawn(3, config=NodeConfig(state=StateConfig(finished_tasks_bytes_max=1000 * kept_max)))
    for each in nodes:
        each.node.add(echoes())
    world.run_for(1.0)
    nodes[2].kill()

    async def keys(node: Node) -> list[str]:
        return [key async for key, _ in node.store("mesh.records.3").scan()]

    async def run() -> None:
        tasks = [await nodes[0].node.submit("echo", number) for number in range(of_each)]
        assert [await each for each in tasks] == [*range(of_each)]

    for _ in range(rounds):
        world.run(run())
        world.run_for(1.0)
    world.run_for(5.0)
    for each in nodes[:2]:
        found = world.run(keys(each.node))
        assert 0 < sum(key.startswith("c/") for key in found) <= kept_max
        assert len(found) <= 3 * kept_max + 1
        each.kill()
        each.skew(8 * 86_400.0)
        each.restart()
    world.run_for(5.0)
    assert [world.run(keys(each.node)) for each in nodes[:2]] == [["removed ids"], ["removed ids"]]


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_a_task_costs_its_keepers_and_its_owner_and_nobody_else(world: World) -> None:
    nodes, asked = world.spawn(30), Counter[str]()  # requests that each node was asked for a task
    for each in nodes:

        def count(call: CallInfo, name: str = str(each.node.id)) -> AbstractContextManager[None]:
            asked[name] += call.is_handler and call.name.startswith("mesh/")
            return nullcontext()

        each.node.instrument(count)
    for each in nodes[:10]:
        each.node.add(echoes())
    submitter = nodes[20].node

    async def first() -> None:
        for each in [await submitter.submit("echo", number) for number in range(60)]:
            await each

    world.run_for(1.0)
    world.run(first())
    world.run_for(35.0)  # until all have seen to what they keep, and those that came last count like the others
    total, others, count = 0, 0, 20
    for number in range(count):
        asked.clear()
        task = world.run(submitter.submit("echo", number))
        assert world.run(task.result()) == number
        world.run_for(0.2)
        concerned = {str(NodeId(each)) for each in inside.keepers_of(submitter, task.id)}
        concerned |= {task.known.epoch[1], str(submitter.id)}
        total += sum(asked.values())
        others += sum(times for name, times in asked.items() if name not in concerned)
    assert total <= 13 * count, "3 each to create, append and commit; an offer, a read and a wake-up"
    assert others <= 0.02 * total, "only what keepers offer each other when they have their first records"
