"""The methods of ``agent.node`` return coroutines on the event loop, and block in every other thread."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import threading
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from gossamer import Agent, Node, TaskContext

WAIT_S = 30.0  # only a failing test waits this long
HOOKS = ["on_start", "warmup", "ready", "every"]
KINDS = ["capability", "on", "task", "step", "once", *HOOKS]

pytestmark = pytest.mark.filterwarnings("error")


class Probe:
    """Notes whether ``look`` has run on the loop, and whether its call has returned a coroutine."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.agent = Agent("shop")
        self.loop = asyncio.get_running_loop()
        self._thread = threading.current_thread()
        self._seen = asyncio.Queue[tuple[bool, bool]]()
        node.on("ping")(lambda request: "pong")

    def look(self) -> None:
        result = self.agent.node.request("n", "ping")
        is_coroutine = inspect.iscoroutine(result)
        if is_coroutine:
            result.close()
        assert is_coroutine or result == "pong"
        self.loop.call_soon_threadsafe(
            self._seen.put_nowait, (threading.current_thread() is self._thread, is_coroutine)
        )

    async def run_as(self, kind: str, function: Callable[[], Any], **options: Any) -> tuple[bool, bool]:
        async def job(ctx: TaskContext) -> None:
            await getattr(ctx, kind)("work", function)

        if kind in ("step", "once"):
            self.agent.task("work")(job)
        elif kind == "every":
            self.agent.every(0.01, **options)(function)
        elif kind in HOOKS:
            getattr(self.agent, kind)(function, **options)
        else:
            getattr(self.agent, kind.replace("stream", "on"))("work")(function)
        self.node.add(self.agent)
        if kind in ("task", "step", "once"):
            await (await self.node.submit("work"))
        elif kind == "stream":
            assert [item async for item in self.node.call("work", agent="shop", stream=True)] == [None]
        elif kind not in HOOKS:
            await self.node.call("work", agent="shop")
        return await asyncio.wait_for(self._seen.get(), WAIT_S)


@pytest.fixture
async def probe() -> AsyncIterator[Probe]:
    async with Node("n", listen="127.0.0.1:0", discovery=False) as node:
        yield Probe(node)


@pytest.mark.parametrize("kind", KINDS)
async def test_a_plain_function_runs_in_a_thread_and_blocks(probe: Probe, kind: str) -> None:
    assert await probe.run_as(kind, lambda: probe.look()) == (False, False)


@pytest.mark.parametrize("kind", HOOKS)
async def test_a_hook_on_the_loop_gets_coroutines(probe: Probe, kind: str) -> None:
    assert await probe.run_as(kind, lambda: probe.look(), on_loop=True) == (True, True)


@pytest.mark.parametrize("kind", [*KINDS, "stream"])
@pytest.mark.parametrize("is_on_loop", [False, True])
async def test_an_async_function_gets_coroutines_and_its_threads_block(probe: Probe, kind: str, is_on_loop) -> None:
    async def work() -> None:
        probe.look() if is_on_loop else await asyncio.to_thread(probe.look)

    async def items() -> AsyncIterator[None]:
        yield await work()

    assert await probe.run_as(kind, items if kind == "stream" else work) == (is_on_loop, is_on_loop)


@pytest.mark.parametrize("where", ["another thread", "a loop of its own", "the node's loop"])
async def test_only_the_thread_decides_for_what_a_plain_function_starts(probe: Probe, where: str) -> None:
    async def look() -> None:
        probe.look()

    def work(ctx: TaskContext) -> None:
        if where == "another thread":
            with ThreadPoolExecutor(1) as pool:
                pool.submit(contextvars.copy_context().run, probe.look).result()
        elif where == "a loop of its own":
            asyncio.run(look())
        else:
            asyncio.run_coroutine_threadsafe(look(), probe.loop).result()

    is_on_loop = where == "the node's loop"
    assert await probe.run_as("task", work) == (is_on_loop, is_on_loop)
