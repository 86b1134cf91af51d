"""A plain hook runs where ``on_loop`` says. Without it, those of 0.2 get the loop and those of 0.3 a thread."""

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
    try:
        return await asyncio.wait_for(finished.get(), WAIT_S)
    finally:
        program["db"].close()
        program["shared_db"].close()


@pytest.mark.parametrize("body", OF_0_2)
async def test_a_hook_of_0_2_starts_once_on_the_loop(node: Node, body: str) -> None:
    for kind in KINDS:
        assert await threads_of(node, kind, body) == [threading.current_thread()]


@pytest.mark.parametrize("body", OF_0_3)
async def test_a_hook_of_0_3_starts_once_in_a_thread(node: Node, body: str) -> None:
    for kind in KINDS:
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
    assert "on_loop=True" in caplog.text


async def test_a_hook_with_a_hidden_connection_fails_once_and_moves_to_the_loop(node: Node, caplog) -> None:
    _, thread = await threads_of(node, "every", "globals()['db'].execute('SELECT 1')", every_s=0.05)
    assert thread is threading.current_thread()
    assert "ProgrammingError" in caplog.text


async def test_a_hook_that_waits_for_the_loop_never_moves_to_it(node: Node) -> None:
    body = "if len(threads) == 1: asyncio.run_coroutine_threadsafe(node.publish('news', 1), loop).result()"
    assert threading.current_thread() not in await threads_of(node, "every", body, every_s=0.05)


# -- on_loop ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("body", ["pass", "time.sleep(0); node.counter('n').increment()", "asyncio.timeout(1)"])
async def test_with_on_loop_a_hook_starts_once_on_the_loop(node: Node, kind: str, body: str, caplog) -> None:
    assert await threads_of(node, kind, body, on_loop=True) == [threading.current_thread()]
    assert "on_loop" not in caplog.text


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    "body",
    [
        "if not threads: create_task(None)",
        "asyncio.run_coroutine_threadsafe; assert agent.node.request('n', 'seven') == 7",
    ],
)
async def test_with_on_loop_false_a_hook_runs_in_a_thread_whatever_it_names(node: Node, kind: str, body: str) -> None:
    (thread,) = await threads_of(node, kind, body, on_loop=False)
    assert thread is not threading.current_thread()


@pytest.mark.parametrize("need", ["loop", "node", "connection"])
async def test_a_hook_in_a_thread_that_needs_the_loop_fails_once_with_the_remedy(node: Node, errors, need: str) -> None:
    agent = Agent("shop")
    starts = []
    has_continued = asyncio.Event()
    connection = sqlite3.connect(":memory:")
    uses = {"loop": asyncio.get_running_loop, "node": node.members, "connection": connection.cursor}

    @agent.on_start(on_loop=False)
    def start() -> None:
        starts.append(threading.current_thread())
        uses[need]()

    agent.on_start(has_continued.set, on_loop=True)
    node.add(agent)
    assert "on_loop=True" in await errors.get()
    await has_continued.wait()
    connection.close()
    assert len(starts) == 1


async def test_on_loop_false_does_not_reach_a_function_that_the_hook_calls(node: Node) -> None:
    agent = Agent("shop")
    loop = asyncio.get_running_loop()
    answers = asyncio.Queue[object]()

    @agent.capability("ask")
    def ask() -> object:
        return asyncio.run_coroutine_threadsafe(agent.node.request("n", "seven"), loop).result()

    @agent.every(3600, on_loop=False)
    def poll() -> None:
        loop.call_soon_threadsafe(answers.put_nowait, agent.node.call("ask"))

    node.add(agent)
    assert await asyncio.wait_for(answers.get(), WAIT_S) == 7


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
