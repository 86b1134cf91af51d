"""A plain function that drops a coroutine of ``agent.node`` fails. One that lets it run, however late, does not."""

from __future__ import annotations

import asyncio
import contextvars
import gc
import inspect
import logging
import threading
import weakref
from collections.abc import AsyncIterator, Awaitable, Iterator
from textwrap import indent
from typing import Any

import pytest

from gossamer import Agent, HandlerFailed, Misuse, Node, TaskContext, TaskFailed

WAIT_S = 30.0  # only a failing test waits this long
NOT_CARRIED_OUT = r"\(\) of `agent.node` was not carried out.*Await it"

pytestmark = pytest.mark.filterwarnings("error")


@pytest.fixture(autouse=True)
def without_collector() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()


class Shop:
    """An agent, its node, and the messages that the node has received."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.agent = Agent("shop")
        self.received = asyncio.Queue[str]()
        self.gate = asyncio.Event()
        self.kept: list[Any] = []
        node.on_message(lambda message: self.received.put_nowait(message.body))

    def plain(self, body: str) -> Any:
        """A plain function with this body."""
        names = {**globals(), "weakref": weakref, **vars(self), "loop": asyncio.get_running_loop(), "later": self.later}
        exec("def work():\n" + indent(body, "    "), names)
        return names["work"]

    async def later(self, call: Awaitable[Any]) -> None:
        await self.gate.wait()
        await call

    async def next_message(self) -> str:
        return await asyncio.wait_for(self.received.get(), WAIT_S)


@pytest.fixture
async def shop() -> AsyncIterator[Shop]:
    async with Node("n", listen="127.0.0.1:0", discovery=False) as node:
        yield Shop(node)


def in_thread(work: Any) -> None:
    thread = threading.Thread(target=contextvars.copy_context().run, args=(work,))
    thread.start()
    thread.join()


DROPS = [
    "agent.node.send('n', 'hello')",
    "sent = agent.node.send('n', 'hello')",
    "agent.node.publish('news', 1)",
    "agent.node.call('other')",
    "agent.node.space().confirm()",
    "agent.node.blobs.put(b'')",
    "agent.node.namespace().quota('tokens').take()",
    "return [agent.node.send('n', word) for word in 'ab']",
]
USES = [
    "return agent.node.send('n', 'hello')",
    "return asyncio.wait_for(agent.node.send('n', 'hello'), 60)",
    "kept.append(loop.create_task(later(agent.node.send('n', 'hello'))))",
    "loop.call_soon(loop.create_task, agent.node.send('n', 'hello'))",
    "agent.node.send('n', 'unwanted').close(); return agent.node.send('n', 'hello')",
]
BLOCKING_CALLS = [
    "agent.node.send('n', 'hello')",
    "node = agent.node; in_thread(lambda: node.send('n', 'hello'))",
    "in_thread(lambda: agent.node.send('n', 'hello'))",
    "asyncio.run_coroutine_threadsafe; agent.node.send('n', 'hello')",
]


@pytest.mark.parametrize("kind", ["capability", "task"])
@pytest.mark.parametrize("body", BLOCKING_CALLS)
async def test_a_function_in_a_thread_gets_no_coroutine_to_drop(shop: Shop, kind: str, body: str) -> None:
    getattr(shop.agent, kind)("work")(shop.plain(body))
    shop.node.add(shop.agent)
    await (shop.node.call("work") if kind == "capability" else await shop.node.submit("work"))
    assert await shop.next_message() == "hello"


@pytest.mark.parametrize("body", USES)
async def test_a_hook_may_leave_a_call_to_the_loop(shop: Shop, body: str, caplog) -> None:
    shop.agent.on_start(shop.plain(body), on_loop=True)
    shop.agent.on_start(shop.gate.set, on_loop=True)
    shop.node.add(shop.agent)
    assert await shop.next_message() == "hello"
    assert not caplog.records


@pytest.mark.parametrize("kind", ["step", "once"])
async def test_a_step_that_drops_a_call_fails_without_repeating_its_effects(shop: Shop, kind: str) -> None:
    async def work() -> None:
        await asyncio.to_thread(shop.plain(f"kept.append('paid')\n{DROPS[0]}"))

    async def job(ctx: TaskContext) -> None:
        await getattr(ctx, kind)("work", work)

    shop.agent.task("job", retries=2)(job)
    shop.node.add(shop.agent)
    with pytest.raises(TaskFailed, match=NOT_CARRIED_OUT):
        await (await shop.node.submit("job"))
    assert shop.kept == ["paid"]


@pytest.mark.parametrize("stream", [False, True])
async def test_an_async_function_fails_if_its_thread_drops_a_call(shop: Shop, stream: bool) -> None:
    async def answer() -> None:
        assert shop.agent.node is shop.node
        await asyncio.to_thread(lambda: [shop.agent.node.send("n", "hello")].clear())

    async def items() -> AsyncIterator[None]:
        yield await answer()

    async def read() -> list[None]:
        return [item async for item in shop.node.call("work", agent="shop", stream=True)]

    shop.agent.on("work")(items if stream else answer)
    shop.node.add(shop.agent)
    with pytest.raises(HandlerFailed, match=NOT_CARRIED_OUT):
        await (read() if stream else shop.node.call("work", agent="shop"))


@pytest.mark.parametrize("body", DROPS)
async def test_a_hook_that_drops_a_call_fails(shop: Shop, body: str, caplog) -> None:
    shop.agent.on_start(shop.plain(body), on_loop=True)
    failed = asyncio.Event()
    caplog.handler.addFilter(lambda record: record.levelno < logging.ERROR or failed.set() or True)
    shop.node.add(shop.agent)
    await asyncio.wait_for(failed.wait(), WAIT_S)
    caplog.handler.filters.clear()
    assert isinstance(caplog.records[-1].exc_info[1], Misuse)


async def test_a_hook_on_the_loop_may_start_calls_and_keep_the_node(shop: Shop, caplog) -> None:
    agent = shop.agent

    @agent.on_start(on_loop=True)
    def start() -> None:
        shop.kept += [agent.node, agent.node.space(), agent.node.send, agent.node.subscribe("news")]
        shop.kept.append(asyncio.create_task(agent.node.send("n", "hello")))

    shop.node.add(agent)
    assert await shop.next_message() == "hello"
    node, space, send, subscription, _ = shop.kept
    assert isinstance(node, Node) and {shop.node: 1}[node] and repr(node) == repr(shop.node)
    assert inspect.iscoroutinefunction(send) and inspect.signature(send) == inspect.signature(shop.node.send)
    node.label = "kept"
    assert shop.node.label == "kept"
    await space.confirm()
    async with subscription:
        await node.publish("news", 1)
        assert (await anext(subscription)).body == 1
    assert not caplog.records


async def test_a_long_function_does_not_keep_its_finished_calls(shop: Shop) -> None:
    body = """
for _ in range(10):
    call = agent.node.send('n', 'hello')
    kept.append(weakref.ref(call))
    asyncio.run_coroutine_threadsafe(call, loop).result()
return kept[0]() is None
"""

    @shop.agent.capability("work")
    async def work() -> bool:
        return await asyncio.to_thread(shop.plain(body))

    shop.node.add(shop.agent)
    assert await shop.node.call("work")
