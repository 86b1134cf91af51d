"""What runs around calls and handlers: it sees each with its outcome, and harms nothing."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

import pytest

from gossamer import CallInfo, HandlerFailed, Request, Trace
from gossamer.sim.world import World
from tests.mesh.messaging.conftest import Start

SPAN: ContextVar[str] = ContextVar("span", default="")


class Recorder:
    """Notes what ends, and makes a span current meanwhile, as instrumentation does."""

    def __init__(self) -> None:
        self.ended: list[tuple[str, str, bool, str]] = []
        self.calls: list[CallInfo] = []
        self.raised: list[BaseException] = []

    @contextmanager
    def __call__(self, call: CallInfo) -> Iterator[None]:
        before = SPAN.set(f"{call.kind} {call.name}".strip())
        try:
            yield
        except BaseException as wrong:
            self.raised.append(wrong)
            raise
        finally:
            SPAN.reset(before)
            self.calls.append(call)
            self.ended.append((call.kind, call.name, call.is_handler, call.outcome))


def test_each_call_and_each_handler_is_seen_with_its_outcome(world: World, start: Start) -> None:
    a, b = start(2)
    here, there = Recorder(), Recorder()
    remove = a.node.instrument(here)
    b.node.instrument(there)
    seen: list[str] = []

    @b.node.on("double")
    async def double(request: Request[int]) -> int:
        seen.append(SPAN.get())
        await asyncio.sleep(0.5)
        return request.body * 2

    @b.node.on("fail")
    async def fail(request: Request[Any]) -> None:
        raise KeyError("x")

    @b.node.on("count")
    async def count(request: Request[int]) -> AsyncIterator[int]:
        for each in range(request.body):
            seen.append(SPAN.get())
            yield each

    b.node.on_message(lambda message: seen.append(SPAN.get()))

    async def talk() -> None:
        assert await a.node.request(b.node.id, "double", 2) == 4
        with pytest.raises(HandlerFailed):
            await a.node.request(b.node.id, "fail")
        async for _ in a.node.stream(b.node.id, "count", 2):
            assert SPAN.get() == "", "a stream's span is not the reader's: it would leak into what else that does"
        await a.node.send(b.node.id, 1, ack=True)
        await a.node.send(b.node.id, 1, durable=True)
        await a.node.publish("orders", 1)
        await a.node.broadcast(1)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(a.node.request(b.node.id, "double", 2), 0.1)

    world.run(talk())
    world.run_for(5.0)
    calls = [
        ("request", "double", "ok"), ("request", "fail", "HandlerFailed"), ("stream", "count", "ok"),
        ("send", "", "ok"), ("send", "", "ok"), ("publish", "orders", "ok"), ("broadcast", "", "ok"),
        ("request", "double", "cancelled"),
    ]  # fmt: skip
    assert here.ended == [(kind, name, False, outcome) for kind, name, outcome in calls]
    handled = [
        ("request", "double", "ok"), ("request", "fail", "KeyError"), ("stream", "count", "ok"), ("send", "", "ok"),
        ("send", "", "ok"), ("send", "", "ok"), ("request", "double", "cancelled"),
    ]  # fmt: skip
    assert sorted(there.ended) == sorted((kind, name, True, outcome) for kind, name, outcome in handled)
    assert set(seen) == {"request double", "stream count", "send"}
    assert here.calls[0].duration_s >= there.calls[0].duration_s > 0.49 and there.calls[0].peer == a.node.id
    assert here.calls[0].trace == there.calls[0].trace is not None, "both ends know the call by the same ids"
    assert [type(each) for each in here.raised] == [HandlerFailed, asyncio.CancelledError]
    remove()
    remove()
    world.run(a.node.request(b.node.id, "double", 2))
    assert len(here.ended) == len(calls)


def test_a_hook_says_under_which_trace_a_call_travels(world: World, start: Start) -> None:
    a, b = start(2)
    b.node.on("trace")(lambda request: [str(request.trace), request.trace.state])
    mine = Trace.parse(f"00-{'a' * 32}-{'b' * 16}-01", "vendor=7")

    @contextmanager
    def inject(call: CallInfo) -> Iterator[None]:
        call.trace = mine
        yield

    remove = a.node.instrument(inject)
    assert world.run(a.node.request(b.node.id, "trace")) == [str(mine), "vendor=7"]

    async def publish() -> Any:
        async with b.node.subscribe("orders") as messages:
            await a.node.publish("orders", 1)
            return (await anext(messages)).trace

    assert world.run(publish()) == mine
    remove()

    @contextmanager
    def wrong(call: CallInfo) -> Iterator[None]:
        call.trace = given.pop()
        yield

    given: list[Any] = [Trace("no", "trace"), "text", None]
    a.node.instrument(wrong)
    while given:
        assert len(world.run(a.node.request(b.node.id, "trace"))[0]) == 55, "what is not valid is not sent"


@contextmanager
def _before(call: CallInfo) -> Iterator[None]:
    raise RuntimeError("a mistake")
    yield


@contextmanager
def _after(call: CallInfo) -> Iterator[None]:
    try:
        yield
    finally:
        raise RuntimeError("a mistake")


@contextmanager
def _swallows(call: CallInfo) -> Iterator[None]:
    try:
        yield
    except ArithmeticError:
        pass


def _is_none(call: CallInfo) -> Any:
    return None


@pytest.mark.parametrize("hook", [_before, _after, _swallows, _is_none])
def test_a_hook_with_a_mistake_changes_nothing_and_is_logged(
    hook: Any, world: World, start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    a, b = start(2)
    recorder = Recorder()
    for each in (a, b):
        each.node.instrument(hook)
        each.node.instrument(recorder)
    b.node.on("ok")(lambda request: "ok")
    b.node.on("fail")(lambda request: 1 / 0)

    async def read() -> list[int]:
        return [each async for each in a.node.stream(b.node.id, "items")]

    @b.node.on("items")
    async def items(request: Request[Any]) -> AsyncIterator[int]:
        yield 1

    for _ in range(4):
        assert world.run(a.node.request(b.node.id, "ok")) == "ok" and world.run(read()) == [1]
        with pytest.raises(HandlerFailed, match="ZeroDivisionError"):
            world.run(a.node.request(b.node.id, "fail"))
    assert len(recorder.ended) == 24
    mistakes = [each for each in caplog.records if "; ignored" in each.message]
    assert len(mistakes) == (0 if hook is _swallows else 8), "the 1st, 2nd, 4th and 8th of each node, not all 12"
    assert all(each.exc_info for each in mistakes)
