"""A plain hook runs where ``on_loop`` says. Without it, the hook runs in a thread."""

from __future__ import annotations

import asyncio
import logging
import sqlite3
import threading
from collections.abc import AsyncIterator, Callable
from functools import partial
from textwrap import indent
from typing import Any

import pytest

from gossamer import Agent, Node, ProvidersBusy

WAIT_S = 30.0  # only a failing test waits this long
KINDS = ("warmup", "on_start", "every", "ready")

PROGRAM = """
import asyncio, threading, time
from asyncio import create_task

loop = asyncio.get_running_loop()

def hook():
    threads.append(threading.current_thread())
"""


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    async with Node("n", listen="127.0.0.1:0", discovery=False) as node:
        node.on("seven")(lambda request: 7)
        yield node


@pytest.fixture
async def errors() -> AsyncIterator[asyncio.Queue[str]]:
    """The errors that agents log, with their tracebacks."""
    logged = asyncio.Queue[str]()
    handler = logging.Handler(logging.ERROR)
    handler.emit = lambda record: logged.put_nowait(handler.format(record))
    logging.getLogger("gossamer.agents").addHandler(handler)
    yield logged
    logging.getLogger("gossamer.agents").removeHandler(handler)


def decorator(agent: Agent, kind: str, every_s: float = 3600, **options: Any) -> Callable[[Any], Any]:
    if kind == "every":
        return agent.every(every_s, **options)
    return getattr(agent, kind)(**options) if options else getattr(agent, kind)


async def threads_of(node: Node, kind: str, body: str, every_s: float = 3600, **options: Any) -> list[threading.Thread]:
    """Run a hook with this body until it has finished once, and return the thread of each start."""
    agent = Agent(kind)
    finished = asyncio.Queue[list[threading.Thread]]()
    finish = partial(asyncio.get_running_loop().call_soon_threadsafe, finished.put_nowait)
    program: dict[str, Any] = {"__name__": "shop", "agent": agent, "node": node, "threads": [], "finish": finish}
    exec(PROGRAM + indent(f"{body}\nfinish([*threads])", "    "), program)
    decorator(agent, kind, every_s, **options)(program["hook"])
    node.add(agent)
    return await asyncio.wait_for(finished.get(), WAIT_S)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("body", ["pass", "time.sleep(0); node.counter('n').increment()", "asyncio.timeout(1)"])
async def test_with_on_loop_a_hook_starts_once_on_the_loop(node: Node, kind: str, body: str, caplog) -> None:
    assert await threads_of(node, kind, body, on_loop=True) == [threading.current_thread()]
    assert "on_loop" not in caplog.text


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    "body",
    [
        "asyncio.run_coroutine_threadsafe(node.request('n', 'seven'), loop).result()",
        "if not threads: create_task(None)",
        "asyncio.run_coroutine_threadsafe; assert agent.node.request('n', 'seven') == 7",
    ],
)
@pytest.mark.parametrize("options", [{}, {"on_loop": False}])
async def test_any_other_hook_runs_in_a_thread_whatever_it_names(node: Node, kind: str, body: str, options) -> None:
    (thread,) = await threads_of(node, kind, body, **options)
    assert thread is not threading.current_thread()


@pytest.mark.parametrize("need", ["loop", "node", "connection"])
async def test_a_hook_in_a_thread_that_needs_the_loop_fails_once_with_the_remedy(node: Node, errors, need: str) -> None:
    agent = Agent("shop")
    starts = []
    has_continued = asyncio.Event()
    connection = sqlite3.connect(":memory:")
    uses = {"loop": asyncio.get_running_loop, "node": node.members, "connection": connection.cursor}

    @agent.on_start
    def start() -> None:
        starts.append(threading.current_thread())
        uses[need]()

    agent.on_start(has_continued.set, on_loop=True)
    node.add(agent)
    assert "on_loop=True" in await errors.get()
    await has_continued.wait()
    connection.close()
    assert len(starts) == 1


@pytest.mark.parametrize("on_loop", [True, False])
async def test_a_plain_check_that_returns_false_stops_calls(node: Node, on_loop: bool) -> None:
    agent = Agent("shop")
    agent.capability("one")(lambda: 1)
    agent.ready(on_loop=on_loop)(lambda: False)
    node.add(agent)
    with pytest.raises(ProvidersBusy):
        await node.call("one")


@pytest.mark.parametrize("kind", KINDS)
def test_an_async_hook_cannot_leave_the_loop(kind: str) -> None:
    async def hook() -> None: ...

    assert decorator(Agent("shop"), kind, on_loop=True)(hook) is hook
    with pytest.raises(TypeError, match="async def"):
        decorator(Agent("shop"), kind, on_loop=False)(hook)
    with pytest.raises(TypeError, match="True or"):
        decorator(Agent("shop"), kind, on_loop="no")(hook)
