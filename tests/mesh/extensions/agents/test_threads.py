"""Plain functions run in threads of their own, and whatever they raise ends only their call."""

from __future__ import annotations

import asyncio
import contextvars
import gc
import subprocess
import sys
import threading
from collections.abc import AsyncIterator
from functools import partial
from queue import SimpleQueue

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer import Agent, HandlerFailed, Node, ProvidersBusy
from gossamer.mesh.core import function_threads as threads
from gossamer.mesh.extensions.agents.wire import DRAIN
from gossamer.sim import World

NAME: contextvars.ContextVar[str] = contextvars.ContextVar("name")


def fail(error: BaseException) -> None:
    raise error


async def fail_later(error: BaseException) -> None:
    raise error


def a_node() -> Node:
    return Node("n", listen="127.0.0.1:0", discovery=False)


@given(st.integers(1, 70))
def test_any_number_of_functions_can_wait_for_each_other(count: int) -> None:
    async def main() -> list[int]:
        barrier = threading.Barrier(count)
        return await asyncio.gather(*(threads.call(barrier.wait, (), {}) for _ in range(count)))

    assert sorted(asyncio.run(main())) == list(range(count))


async def test_every_kind_of_function_gives_its_result() -> None:
    async def add(one: int, *, other: int) -> int:
        return one + other

    class Adder:
        async def __call__(self, one: int, *, other: int) -> int:
            return one + other

    started = []
    for function in (
        add,
        partial(add),
        Adder(),
        lambda one, other: one + other,
        lambda one, other: add(one, other=other),
    ):
        assert await threads.call(function, (1,), {"other": 2}, started.append) == 3
    assert [each.done() for each in started] == [True, True]


async def test_a_thread_is_reused_and_gets_a_copy_of_the_context() -> None:
    def work() -> tuple[threading.Thread, str]:
        found = NAME.get()
        NAME.set("changed")
        return threading.current_thread(), found

    NAME.set("caller")
    thread, found = await threads.call(work, (), {})
    assert thread.daemon and found == NAME.get() == "caller"
    assert await threads.call(work, (), {}) == (thread, "caller")


async def test_an_idle_thread_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(threads, "IDLE_S", 0.0)
    for _ in range(50):
        thread = await threads.call(threading.current_thread, (), {})
    thread.join()


@pytest.mark.parametrize(
    "function, error",
    [
        *((fail, each) for each in (SystemExit(2), KeyboardInterrupt(), StopIteration(), GeneratorExit())),
        *((fail_later, each) for each in (SystemExit(2), StopIteration())),
        (lambda error: fail_later(error), SystemExit(2)),
    ],
)
async def test_what_would_end_or_hang_the_loop_is_an_ordinary_error(function, error: BaseException) -> None:
    with pytest.raises(RuntimeError, match=type(error).__name__) as raised:
        await threads.call(function, (error,), {})
    assert raised.value.__cause__ is error


@pytest.mark.parametrize("error", [asyncio.CancelledError(), TimeoutError("late"), KeyError("a")])
async def test_other_errors_come_out_as_they_are(error: BaseException) -> None:
    with pytest.raises(type(error)) as raised:
        await threads.call(fail, (error,), {})
    assert raised.value is error


@pytest.mark.parametrize("end", [fail, fail_later])
async def test_a_cancelled_call_reports_the_end_of_its_thread_and_logs_nothing(end, caplog) -> None:
    gc.collect()  # what earlier tests left may be logged now
    caplog.clear()
    gate, started = threading.Event(), asyncio.Queue()
    task = asyncio.create_task(threads.call(lambda: gate.wait() and end(KeyError()), (), {}, started.put_nowait))
    ended = await started.get()
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled() and not ended.done()
    gate.set()
    await ended
    del task
    gc.collect()
    assert not caplog.records


def test_a_thread_may_outlive_its_loop(caplog, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(threads, "IDLE_S", 0.0)
    gate, running = threading.Event(), SimpleQueue()

    def work() -> None:
        running.put(threading.current_thread())
        gate.wait()

    async def main() -> None:
        started = asyncio.Queue()
        task = asyncio.create_task(threads.call(work, (), {}, started.put_nowait))
        await started.get()
        task.cancel()

    asyncio.run(main())
    gate.set()
    running.get().join()
    assert not caplog.records


FORKS_AND_HANGS = """
import asyncio, os, threading
from gossamer.mesh.core.function_threads import call

async def hang():
    started = asyncio.Queue()
    task = asyncio.create_task(call(threading.Event().wait, (), {}, started.put_nowait))
    await started.get()

asyncio.run(call(int, (), {}))
if (child := os.fork()) == 0:
    os._exit(asyncio.run(call(int, ("7",), {})))
print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
asyncio.run(hang())
"""


def test_a_fork_has_threads_and_a_hung_function_does_not_delay_the_exit() -> None:
    assert subprocess.check_output([sys.executable, "-W", "ignore", "-c", FORKS_AND_HANGS], text=True) == "7\n"


# -- in an agent -----------------------------------------------------------------------------------------------------


async def test_a_capability_keeps_its_slot_until_its_thread_ends() -> None:
    agent, gate, began, loop = Agent("device"), threading.Event(), asyncio.Event(), asyncio.get_running_loop()

    @agent.capability("predict", max_concurrency=1)
    def predict() -> None:
        loop.call_soon_threadsafe(began.set)
        gate.wait()

    async with a_node() as node:
        node.add(agent)
        first = asyncio.create_task(node.call("predict"))
        await began.wait()
        first.cancel()
        await asyncio.wait([first])
        for _ in range(3):
            with pytest.raises(ProvidersBusy):
                await node.call("predict")
        gate.set()
        await node.request(node.id, DRAIN, True)  # returns when the slot is free


@pytest.mark.parametrize("error", [SystemExit(2), StopIteration()], ids=repr)
def test_exit_and_stop_iteration_fail_only_their_call(world: World, mesh, error: BaseException) -> None:
    agent = Agent("worker", max_concurrency=1)
    agent.capability("plain")(lambda: fail(error))
    agent.capability("awaited")(lambda: fail_later(error))
    agent.every(1.0)(lambda: fail(error))

    @agent.capability("stream")
    async def stream() -> AsyncIterator[int]:
        yield 1
        raise error

    async def read() -> list[int]:
        return [each async for each in mesh[1].node.call("stream", stream=True)]

    mesh[0].node.add(agent)
    world.run_for(1.0)
    for call in (partial(mesh[1].node.call, "plain"), partial(mesh[1].node.call, "awaited"), read):
        with pytest.raises(HandlerFailed, match=type(error).__name__):
            world.run(call())


@pytest.mark.parametrize("decorator", ["warmup", "on_start", "ready", "every"])
async def test_a_plain_function_of_an_agent_runs_in_a_thread_and_can_use_its_node(decorator: str) -> None:
    agent, seen, loop = Agent("worker"), asyncio.Queue(), asyncio.get_running_loop()

    def work() -> None:
        with agent.node.space().transaction():
            agent.node.counter("n").increment()
        agent.node.namespace().quota("tokens").grant(1)
        loop.call_soon_threadsafe(seen.put_nowait, (threading.current_thread(), agent.node.counter("n").value))

    (agent.every(3600) if decorator == "every" else getattr(agent, decorator))(work)
    async with a_node() as node:
        node.add(agent)
        thread, count = await seen.get()
        assert thread is not threading.current_thread() and count == 1


def test_the_first_call_waits_for_plain_starts_and_checks(world: World, mesh) -> None:
    async def add_and_call(agent: Agent) -> object:
        mesh[0].node.add(agent)
        return await mesh[0].node.call("state", agent=agent.name)

    state: list[str] = []
    started, unwell = Agent("started"), Agent("unwell")
    for agent in (started, unwell):
        agent.capability("state")(lambda: state)
    for word in "abc":
        started.on_start(partial(state.append, word))
    unwell.ready(lambda: False)
    assert world.run(add_and_call(started)) == ["a", "b", "c"]
    with pytest.raises(ProvidersBusy, match="not ready"):
        world.run(add_and_call(unwell))
