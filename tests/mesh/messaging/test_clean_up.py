"""A handler that is cancelled for several reasons still finishes its ``finally``, within bounds."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

import pytest

from gossamer import MeshError, Node
from gossamer.sim.world import SimNode, World
from tests import inside
from tests.mesh.messaging.conftest import Start


class Worker:
    """Handlers of each kind that never end by themselves. ``steps`` records their progress."""

    def __init__(self, node: Node, *, timeout: float | None, clean_up_s: float) -> None:
        self.steps: list[str] = []

        async def work(_: Any) -> None:
            self.steps.append("began")
            try:
                await asyncio.Event().wait()
            finally:
                try:
                    await asyncio.sleep(clean_up_s)
                except asyncio.CancelledError:
                    self.steps.append("cut")
                    raise
                self.steps.append("cleaned")

        async def items(request: Any) -> AsyncIterator[None]:
            yield await work(request)

        node.on("work", timeout=timeout)(work)
        node.on("items", timeout=timeout)(items)
        node.on_message(timeout=timeout)(work)


async def call(node: Node, to: str, kind: str, timeout: float = 1.0) -> None:
    with suppress(MeshError):
        if kind == "request":
            await node.request(to, "work", timeout=timeout)
        elif kind == "stream":
            async for _ in node.stream(to, "items"):
                pass
        elif kind == "acknowledged":
            await node.send(to, None, ack=True, ttl=timeout)
        else:
            await node.send(to, None, durable=kind == "durable")


def begin(world: World, caller: SimNode, receiver: SimNode, worker: Worker, kind: str) -> asyncio.Task[None]:
    calling = world.start_in(caller, call(caller.node, receiver.name, kind))
    world.run_until(lambda: worker.steps)
    return calling


@pytest.mark.parametrize("after_s", [0.7, 1.3], ids=["before the deadline", "after the deadline"])
@pytest.mark.parametrize("event", ["nothing", "caller cancels", "caller crashes", "receiver stops"])
@pytest.mark.parametrize("kind", ["request", "stream", "acknowledged", "plain", "durable"])
def test_a_clean_up_runs_to_its_end(world: World, start: Start, kind: str, event: str, after_s: float) -> None:
    caller, receiver = start(2)
    worker = Worker(receiver.node, timeout=1.0, clean_up_s=1.0)
    handlers = inside.handlers(receiver.node)
    calling = begin(world, caller, receiver, worker, kind)
    world.run_for(after_s)
    if event == "caller cancels":
        calling.cancel()
    elif event == "caller crashes":
        caller.crash()
    elif event == "receiver stops":
        receiver.stop()
    world.run_for(3.0)
    assert worker.steps[:2] == ["began", "cleaned"]
    assert not inside.running(handlers)


def test_no_further_handler_gets_a_message_whose_sender_gave_up_during_a_clean_up(world: World, start: Start) -> None:
    caller, receiver = start(2)
    worker = Worker(receiver.node, timeout=0.5, clean_up_s=1.0)
    receiver.node.on_message(lambda _: worker.steps.append("second handler"))
    calling = world.start_in(caller, call(caller.node, receiver.name, "acknowledged", timeout=10.0))
    world.run_for(1.0)
    calling.cancel()
    world.run_for(3.0)
    assert worker.steps == ["began", "cleaned"]


def test_a_clean_up_that_hangs_is_cancelled_in_the_end(
    world: World, start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    caller, receiver = start(2)
    worker = Worker(receiver.node, timeout=None, clean_up_s=1e6)
    begin(world, caller, receiver, worker, "request")
    world.run_for(55.0)
    assert worker.steps == ["began"]
    world.run_for(10.0)
    assert worker.steps == ["began", "cut"]
    assert "cancelled again" in caplog.text


@pytest.mark.parametrize("kind", ["request", "stream", "plain", "durable"])
def test_a_clean_up_that_hangs_does_not_hold_up_a_stop(world: World, start: Start, kind: str) -> None:
    caller, receiver = start(2)
    worker = Worker(receiver.node, timeout=None, clean_up_s=1e6)
    begin(world, caller, receiver, worker, kind)
    stopping = world.start_in(receiver, receiver.node.stop(grace=0))
    world.run_until(stopping.done, within=3.0)
    assert worker.steps == ["began", "cut"]


async def test_a_real_node_waits_for_a_clean_up_when_it_stops() -> None:
    steps = []
    has_begun = asyncio.Event()
    async with Node("only", discovery=False, listen="127.0.0.1:0") as node:

        @node.on_message
        async def work(_: Any) -> None:
            has_begun.set()
            try:
                await asyncio.Event().wait()
            finally:
                for _ in range(100):
                    await asyncio.sleep(0)
                steps.append("cleaned")

        await node.send("only", None)
        await has_begun.wait()
        await node.stop(grace=0)
    assert steps == ["cleaned"]
