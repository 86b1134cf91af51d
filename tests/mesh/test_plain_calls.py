"""A blocking call to shared state runs without a task, and otherwise behaves like one that has a task."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import CancelledError, InvalidStateError, ThreadPoolExecutor
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from types import FrameType

import pytest

from gossamer import Misuse, Node
from gossamer.mesh.core import blocking
from gossamer.transport.system import acquire_interruptibly
from gossamer.transport.system_env import LoopThread

LOCAL = {"listen": "127.0.0.1:0", "discovery": False}
WAIT_S = 30.0
USER: ContextVar[str] = ContextVar("user")


@dataclass
class Note:
    text: str


@pytest.fixture
def thread() -> Iterator[LoopThread]:
    thread = LoopThread()
    yield thread
    if not thread.has_ended:
        thread.close()


def test_only_a_call_that_may_need_a_task_gets_one() -> None:
    tasks = []

    def notes() -> Iterator[tuple[str, Note]]:
        tasks.append(asyncio.current_task())
        yield "a", Note("tea")

    with Node(**LOCAL) as node:
        table = node.table("notes", Note)
        table.update(notes())
        assert tasks == [None]
        assert table.run(lambda _: asyncio.current_task() is not None)


def test_an_opener_that_a_subclass_makes_async_is_awaited() -> None:
    class Own(Node):
        async def text(self, key: str) -> str:
            await asyncio.sleep(0)
            return key

    with Own(**LOCAL) as node:
        assert node.text("title") == "title"


def test_listeners_have_run_when_a_write_returns() -> None:
    seen = []
    with Node(**LOCAL) as node:
        node.space().on_change(seen.append)
        for count in range(1, 50):
            node.counter("visits").increment()
            assert len(seen) == count


def test_a_call_has_a_copy_of_the_context_of_its_caller(thread: LoopThread) -> None:
    token = USER.set("ada")
    thread.run_plain(lambda: USER.set("bob"))
    assert thread.run_plain(USER.get) == USER.get() == "ada"
    USER.reset(token)


def test_an_error_reaches_the_caller_and_the_loop_continues(thread: LoopThread) -> None:
    with pytest.raises(ZeroDivisionError):
        thread.run_plain(lambda: 1 / 0)
    assert thread.run_plain(lambda: 1) == 1


@pytest.mark.parametrize("error", [CancelledError, InvalidStateError, TimeoutError, KeyError])
def test_an_error_has_the_class_that_asyncio_would_pass_to_a_thread(thread: LoopThread, error: type) -> None:
    async def fail() -> None:
        raise error("why")

    loop = thread.run_plain(asyncio.get_running_loop)
    expected = asyncio.run_coroutine_threadsafe(fail(), loop).exception(WAIT_S)
    with pytest.raises(type(expected), match="why"):
        thread.run(fail)


@pytest.mark.parametrize("around", [lambda work: work, asyncio.create_task, asyncio.gather, asyncio.shield])
@pytest.mark.parametrize("kind", [SystemExit, KeyboardInterrupt])
def test_an_exit_reaches_the_caller_and_the_loop_continues(thread: LoopThread, kind: type, around: Callable) -> None:
    async def leave() -> None:
        await asyncio.sleep(0)
        raise kind(3)

    async def work() -> None:
        await around(leave())

    with pytest.raises(kind, match="3"):
        thread.run(work)
    assert thread.run_plain(lambda: 1) == 1


def test_an_exit_in_a_handler_is_logged_and_the_node_continues(tmp_path: Path, caplog) -> None:
    bodies = []
    is_done = threading.Event()

    async def handle(message) -> None:
        bodies.append(message.body)
        if message.body == "quit":
            raise SystemExit(3)
        is_done.set()

    with Node("only", data=tmp_path, **LOCAL) as node:
        node.on_message(handle)
        node.send("only", "quit")
        node.send("only", "next")
        assert is_done.wait(WAIT_S)
    assert bodies == ["quit", "next"]
    assert "SystemExit: 3" in caplog.text
    with Node(data=tmp_path, **LOCAL):
        pass


def test_work_that_cannot_become_a_task_fails_in_the_caller(thread: LoopThread) -> None:
    with pytest.raises(TypeError):
        thread.run(lambda: None)


@pytest.mark.posix
def test_an_interrupted_call_ends_before_the_next_one(thread: LoopThread) -> None:
    was_interrupted = threading.Event()
    order = []

    def interrupt(*_: object) -> None:
        if not was_interrupted.is_set():
            was_interrupted.set()
            raise KeyboardInterrupt

    def slow() -> None:
        while not was_interrupted.wait(0.01):  # a signal just before the caller's wait does not end that
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        order.append("slow")

    previous = signal.signal(signal.SIGUSR1, interrupt)
    try:
        with pytest.raises(KeyboardInterrupt):
            thread.run_plain(slow)
        thread.run_plain(lambda: order.append("next"))
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert order == ["slow", "next"]


@pytest.mark.posix
@pytest.mark.parametrize("has_begun", [False, True])
def test_interrupted_work_begins_and_is_cancelled_before_the_next_call(thread: LoopThread, has_begun: bool) -> None:
    """Also while the loop is busy. The stop of a node is such work, and cleans up only once it has begun."""
    was_interrupted = threading.Event()
    may_continue = threading.Event()
    order = []

    def interrupt(_: int, frame: FrameType) -> None:
        is_waiting = frame.f_code is acquire_interruptibly.__code__
        if is_waiting and not was_interrupted.is_set():
            was_interrupted.set()
            raise KeyboardInterrupt

    def keep_busy() -> None:
        while not was_interrupted.wait(0.01):
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        may_continue.wait(WAIT_S)

    async def work() -> None:
        try:
            if has_begun:
                keep_busy()
            await asyncio.Event().wait()
        finally:
            order.append("cleaned up")

    loop = thread.run_plain(asyncio.get_running_loop)
    previous = signal.signal(signal.SIGUSR1, interrupt)
    try:
        if not has_begun:
            loop.call_soon_threadsafe(keep_busy)
        with pytest.raises(KeyboardInterrupt):
            thread.run(work)
        may_continue.set()
        thread.run_plain(lambda: None)
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert order == ["cleaned up"]


def test_each_call_is_answered_or_refused_while_the_thread_closes(thread: LoopThread) -> None:
    have_begun = threading.Barrier(4)
    made = []

    def call_until_refused() -> int:
        have_begun.wait(WAIT_S)
        answered = 0
        while True:
            try:
                thread.run_plain(lambda: made.append(None))
            except Misuse:
                return answered
            answered += 1

    with ThreadPoolExecutor(3) as pool:
        callers = [pool.submit(call_until_refused) for _ in range(3)]
        have_begun.wait(WAIT_S)
        thread.close()
        assert sum(caller.result(WAIT_S) for caller in callers) == len(made)


def test_a_stop_iteration_cannot_end_a_loop_of_the_caller(thread: LoopThread) -> None:
    with pytest.raises(RuntimeError, match="StopIteration"):
        [*map(thread.run_plain, [iter(()).__next__])]


def test_a_write_joins_no_transaction_whose_end_was_interrupted(tmp_path: Path, monkeypatch) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    with Node(data=tmp_path, **LOCAL) as node:
        notes = node.table("notes", Note)
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt), node.space().transaction():
            notes["inside"] = Note("tea")
            patch.setattr(blocking, "run_reserved", interrupt)  # so that the loop never learns of the end
        notes["after"] = Note("cake")
        node.space().flush()
    with Node(data=tmp_path, **LOCAL) as node:
        assert [*node.table("notes", Note)] == ["after"]
