"""Plain hooks of release 0.2 need the loop's thread, and those of 0.3 may block. Each starts once, where it works."""

from __future__ import annotations

import asyncio
import sqlite3
import threading
from collections.abc import AsyncIterator
from functools import partial
from textwrap import indent
from typing import Any

import pytest

from mesh import Agent, Node

WAIT_S = 30.0  # only a failing test waits this long

PROGRAM = """
import asyncio, sqlite3, threading, time
from asyncio import create_task

loop = asyncio.get_running_loop()
db = sqlite3.connect(":memory:")
shared_db = sqlite3.connect(":memory:", check_same_thread=False)
state = {"db": db, "title": "shop"}
local = threading.local()
local.user = "ada"
cache = threading.local()

class Orders:
    __slots__ = ("_cursor",)
    def __init__(self):
        self._cursor = db.cursor()
    def count(self):
        return self._cursor.execute("SELECT 1").fetchone()
    def title(self):
        return "orders"

orders = Orders()

def spawn(work):
    return create_task(work)

async def in_parallel():
    await asyncio.gather(asyncio.sleep(0))

def hook():
    threads.append(threading.current_thread())
"""
OF_0_2 = [
    "db.execute('SELECT 1')",
    "state['db'].execute('SELECT 1'); time.sleep(0)",
    "orders.count(); agent.node.space().counter('n').increment()",
    "Orders().count()",
    "agent.node.register('user').set(local.user)",
    "asyncio.get_running_loop()",
    "from asyncio import get_event_loop; get_event_loop()",
    "spawn(agent.node.publish('news', 1))",
    "loop.create_task(agent.node.publish('news', 1))",
    "node.counter('n').increment()",
]
OF_0_3 = [
    "pass",
    "assert agent.node.request(node.id, 'seven') == 7",
    "orders.title(), state['title'], node.name",
    "shared_db.execute('SELECT 1')",
    "own = sqlite3.connect(':memory:'); own.execute('SELECT 1'); own.close()",
    "cache.session = 1",
    "local.user = agent.node.request('n', 'seven')",
    "local.n = 2\nwhile local.n: local.n -= 1",
    "asyncio.run(in_parallel())",
    "asyncio.run_coroutine_threadsafe(node.request('n', 'seven'), loop).result()",
    "loop.call_soon_threadsafe(lambda: spawn(node.publish('news', 1)))",
    "try: asyncio.get_running_loop()\nexcept RuntimeError: pass",
]


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    async with Node("n", listen="127.0.0.1:0", discovery=False) as node:
        node.on("seven")(lambda request: 7)
        yield node


async def threads_of(node: Node, kind: str, body: str, every_s: float = 3600) -> list[threading.Thread]:
    """Run a hook with this body until it has finished once, and return the thread of each start."""
    agent = Agent(kind)
    finished = asyncio.Queue[list[threading.Thread]]()
    finish = partial(asyncio.get_running_loop().call_soon_threadsafe, finished.put_nowait)
    program: dict[str, Any] = {"__name__": "shop", "agent": agent, "node": node, "threads": [], "finish": finish}
    exec(PROGRAM + indent(f"{body}\nfinish([*threads])", "    "), program)
    register = agent.every(every_s) if kind == "every" else getattr(agent, kind)
    register(program["hook"])
    node.add(agent)
    try:
        return await asyncio.wait_for(finished.get(), WAIT_S)
    finally:
        program["db"].close()
        program["shared_db"].close()


@pytest.mark.parametrize("body", OF_0_2)
async def test_a_hook_of_0_2_starts_once_on_the_loop(node: Node, body: str) -> None:
    for kind in ("warmup", "on_start", "every", "ready"):
        assert await threads_of(node, kind, body) == [threading.current_thread()]


@pytest.mark.parametrize("body", OF_0_3)
async def test_a_hook_of_0_3_starts_once_in_a_thread(node: Node, body: str) -> None:
    for kind in ("warmup", "on_start", "every", "ready"):
        (thread,) = await threads_of(node, kind, body)
        assert thread is not threading.current_thread()


@pytest.mark.parametrize("opened", ["connection", "thread-local"])
async def test_calls_can_use_what_a_warmup_of_0_2_has_opened(node: Node, opened: str) -> None:
    agent = Agent("shop")
    started = asyncio.Event()
    local = threading.local()
    state = {}

    def connect() -> None:
        state["db"] = sqlite3.connect(":memory:")

    def log_in() -> None:
        local.number = 1

    @agent.on_start
    async def start() -> None:
        started.set()

    @agent.capability("connection")
    async def query() -> int:
        (number,) = state["db"].execute("SELECT 1").fetchone()
        state["db"].close()
        return number

    @agent.capability("thread-local")
    async def read() -> int:
        return local.number

    agent.warmup(connect if opened == "connection" else log_in)
    node.add(agent)
    await started.wait()
    assert await node.call(opened) == 1


async def test_a_hook_whose_library_needs_the_loop_starts_again_there(node: Node, caplog) -> None:
    _, thread = await threads_of(node, "on_start", "asyncio.timeout(1)")
    assert thread is threading.current_thread()
    assert "starts again" in caplog.text


async def test_a_hook_with_a_hidden_connection_fails_once_and_moves_to_the_loop(node: Node, caplog) -> None:
    _, thread = await threads_of(node, "every", "globals()['db'].execute('SELECT 1')", every_s=0.05)
    assert thread is threading.current_thread()
    assert "ProgrammingError" in caplog.text


async def test_a_hook_that_waits_for_the_loop_never_moves_to_it(node: Node) -> None:
    body = "if len(threads) == 1: asyncio.run_coroutine_threadsafe(node.publish('news', 1), loop).result()"
    assert threading.current_thread() not in await threads_of(node, "every", body, every_s=0.05)
