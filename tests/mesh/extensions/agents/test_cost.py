"""What agents cost that nobody calls, and calls that fail or are given up: counts, so no machine's speed matters."""

from __future__ import annotations

import asyncio
import gc
import logging
import sys

import pytest

from gossamer import Agent, HandlerFailed, Node
from gossamer.sim import World
from tests import inside

SECRET = "the secret of one test"
CALLS, ROUNDS_OF = 1000, 50


def idle(name: str) -> Agent:
    agent = Agent(name, tags=["text"])

    @agent.capability(f"work of {name}")
    async def work(text: str, times: int = 1) -> str:
        """Do some work."""
        return text * times

    return agent


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_300_agents_that_nobody_calls_cost_no_more_than_30() -> None:
    with World(seed=7) as world:
        nodes = world.spawn(30)
        world.run_for(3.0)

        def spread(of_each: int) -> None:
            """That many agents on each node, listed by all."""
            for node in nodes:
                for number in range(len(inside.added(node.node)), of_each):
                    node.node.add(idle(f"{node.name} {number}"))
            world.run_until(lambda: all(len(each.node.agents()) == of_each * len(nodes) for each in nodes), within=2.0)
            world.run_for(3.0)

        def traffic() -> dict[str, int]:
            """What the whole mesh sends in ten seconds, in which no node changes its links."""
            before = dict(world.network.frames)
            world.run_for(10.0)
            return {each: world.network.frames[each] - before[each] for each in ("sent", "bytes")}

        spread(1)
        few = traffic()
        spread(10)
        many = traffic()
        assert few["sent"] > 0
        # The same mesh without a single agent varies by a fifth from one such time to the next.
        assert many["sent"] <= 1.2 * few["sent"] and many["bytes"] <= 1.2 * few["bytes"], (few, many)


@pytest.mark.slow
async def test_failing_and_cancelled_calls_leave_nothing_behind(monkeypatch) -> None:
    monkeypatch.setattr(logging.getLogger("gossamer"), "disabled", True)  # pytest keeps what is logged
    agent, running = Agent("trouble"), set()

    @agent.capability("fail")
    async def fail(text: str) -> None:
        raise ValueError(f"no {text}")

    @agent.capability("wait")
    async def wait(text: str) -> None:
        running.add(text)
        try:
            await asyncio.Event().wait()
        finally:
            running.discard(text)

    common = {"secret": SECRET, "mesh": "cost", "listen": "127.0.0.1:0", "discovery": False}
    async with Node("here", **common) as here, Node("there", bootstrap=here.addresses, **common) as there:
        there.add(agent)
        await here.wait_for_members(2, timeout=30)
        while not here.agents("wait"):  # noqa: ASYNC110
            await asyncio.sleep(0)

        async def trouble(count: int) -> None:
            for start in range(0, count, ROUNDS_OF):
                names = [f"tea {number}" for number in range(start, start + ROUNDS_OF)]
                for failed in await asyncio.gather(
                    *(here.call("fail", {"text": each}) for each in names), return_exceptions=True
                ):
                    assert isinstance(failed, HandlerFailed)
                calls = [asyncio.ensure_future(here.call("wait", {"text": each})) for each in names]
                while len(running) < ROUNDS_OF:  # noqa: ASYNC110
                    await asyncio.sleep(0)
                for call in calls:
                    call.cancel()
                await asyncio.gather(*calls, return_exceptions=True)
                while running:  # noqa: ASYNC110
                    await asyncio.sleep(0)

        async def held() -> tuple[int, int]:
            """Tasks, and blocks of up to 512 bytes that Python holds."""
            for _ in range(100):  # what has ended is taken off the loop
                await asyncio.sleep(0)
            gc.collect()
            return len(asyncio.all_tasks()), sys.getallocatedblocks()

        await trouble(2 * ROUNDS_OF)  # fills what has a limit
        tasks, blocks = await held()
        for _ in range(6):  # a cache may fill once more; what leaks grows each time
            before = blocks
            await trouble(CALLS)
            tasks_after, blocks = await held()
            if blocks - before < 2 * CALLS:
                break
        assert tasks_after <= tasks
        assert blocks - before < 2 * CALLS, "less than an object for each call"
