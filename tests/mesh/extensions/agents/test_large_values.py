"""Arguments, results and items of streams pass up to one limit, whatever a single message takes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import ExitStack
from typing import Any

import pytest

from gossamer import Agent, Busy, HandlerFailed, Node, ValueRefused
from gossamer.mesh.client import Client
from gossamer.mesh.extensions.agents.conversation import Conversation
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.agents.large_values import ARGUMENTS, RESULT, VALUE_BYTES_MAX
from gossamer.sim import World
from gossamer.transport import codec
from tests import inside
from tests.mesh.integrations.gateway.agents import two_nodes

SECRET = "the secret of one test"
LARGE = b"z" * (1 << 20)
LARGEST = b"x" * (VALUE_BYTES_MAX - 5)  # its header has 5 bytes
VALUES = [
    "small",
    *(b"y" * (codec.VALUE_BYTES_MAX - less) for less in (0, 6, 7, 12, 25)),  # the body around a value counts too
    [{"n": each} for each in range(codec.CONTAINERS_MAX + 1)],
    LARGEST,
]


def mirror() -> Agent:
    agent = Agent("mirror")

    @agent.capability("echo")
    async def echo(value: Any) -> Any:
        return value

    @agent.capability("repeat")
    async def repeat(value: Any) -> AsyncGenerator[Any]:
        for each in (value, [], value[::-1], None):
            yield each

    @agent.capability("make")
    async def make(size: int) -> bytes:
        return bytes(size)

    @agent.capability("make each")
    async def make_each(size: int) -> AsyncGenerator[bytes]:
        yield bytes(size)

    return agent


async def test_values_pass_both_ways_up_to_the_limit() -> None:
    async with two_nodes(mirror()) as (host, other):
        for node, value in [*((other, each) for each in VALUES), (host, VALUES[1])]:
            assert await node.call("echo", value) == value
            items = [each async for each in node.call("repeat", value, stream=True)]
            assert items == [value, [], value[::-1], None]
        items = [each async for each in other.call("repeat", VALUES[1], stream=True, conversation=Conversation())]
        assert items == [VALUES[1], [], VALUES[1], None]

        with pytest.raises(ValueRefused, match=r"the arguments: .* limit of 4 MiB"):
            await other.call("echo", LARGEST + b"x")
        with pytest.raises(HandlerFailed, match=r"the result: .* limit of 4 MiB"):
            await other.call("make", VALUE_BYTES_MAX)
        with pytest.raises(HandlerFailed, match=r"the result: .* limit of 4 MiB"):
            await anext(other.call("make each", VALUE_BYTES_MAX, stream=True))
        with pytest.raises(HandlerFailed, match=str(codec.VALUE_BYTES_MAX)):
            await other.call("make", codec.VALUE_BYTES_MAX, key="once")


def providers(world: World, mesh: Any, function: Any) -> Any:
    """All nodes but the first offer ``function``. Returns the open transfers of the first."""
    for each in mesh[1:]:
        agent = Agent("worker")
        agent.capability("work", idempotent=True)(function)
        each.node.add(agent)
    world.run_until(lambda: len(mesh[0].node.agents()) == len(mesh) - 1, within=5.0)
    return inside.call_transfers(mesh[0].node)


async def identity(value: bytes) -> bytes:
    return value


async def twice(value: bytes) -> AsyncGenerator[bytes]:
    yield value
    yield value


async def work(node: Any, function: Any) -> None:
    if function is twice:
        assert [each async for each in node.call("work", LARGE, stream=True)] == [LARGE, LARGE]
    else:
        assert await node.call("work", LARGE, timeout=120) == LARGE


@pytest.mark.parametrize("function", [identity, twice])
def test_large_values_pass_a_network_that_loses_frames(world: World, mesh: Any, function: Any) -> None:
    transfers = providers(world, mesh, function)
    with world.loss(0.1):
        world.run(work(mesh[0].node, function))
    assert not transfers


@pytest.mark.parametrize("after_s", [0.5, 1.5], ids=["arguments", "result"])
@pytest.mark.parametrize("fault", ["provider crashes", "cut", "caller crashes", "cancel", "timeout"])
def test_a_transfer_that_is_interrupted_leaves_nothing(world: World, mesh: Any, fault: str, after_s: float) -> None:
    transfers, caller = providers(world, mesh, identity), mesh[0]
    runners = {each: next(iter(AgentsExtension.of(each.node).host.runners.values())) for each in mesh[1:]}
    outcomes = list[Any]()

    async def call() -> None:
        calling = caller.node.call("work", LARGE, timeout=after_s + 0.1 if fault == "timeout" else 120)
        limited = asyncio.wait_for(calling, after_s + 0.1 if fault == "cancel" else None)
        outcomes.extend(await asyncio.gather(limited, return_exceptions=True))

    with world.bandwidth(len(LARGE)), ExitStack() as faults:
        world.start_in(caller, call())
        world.run_for(after_s)
        (busy,) = [each for each, runner in runners.items() if runner.running]
        if fault == "cut":
            faults.enter_context(world.partition([busy], [each for each in mesh if each is not busy]))
        elif fault.endswith("crashes"):
            (caller if fault == "caller crashes" else busy).crash()
        alive = [runner for each, runner in runners.items() if each is not busy or fault != "provider crashes"]
        if fault != "caller crashes":
            world.run_until(lambda: bool(outcomes), within=60.0)
            assert isinstance(outcomes[0], TimeoutError) if fault in ("cancel", "timeout") else outcomes == [LARGE]
            assert not transfers
        world.run_until(lambda: not any(each.running for each in alive), within=20.0)


@pytest.mark.parametrize("function", [identity, twice])
@pytest.mark.parametrize("refused", [ARGUMENTS, RESULT])
def test_a_busy_caller_loses_no_call(world: World, mesh: Any, monkeypatch: Any, function: Any, refused: str) -> None:
    providers(world, mesh, function)
    method, refusals = "stream" if refused == ARGUMENTS else "request", [Busy(mesh[0].node.id, refused)]
    original = getattr(Node, method)

    def send(node: Node, to: Any, name: str, *body: Any, **options: Any) -> Any:
        if name == refused and refusals:
            raise refusals.pop()
        return original(node, to, name, *body, **options)

    monkeypatch.setattr(Node, method, send)
    world.run(work(mesh[0].node, function))
    assert not refusals


async def test_a_client_has_the_same_limit() -> None:
    async with Node("host", listen="127.0.0.1:0", discovery=False, secret=SECRET) as host:
        host.add(mirror())
        async with Client(host.addresses, secret=SECRET) as client:
            assert await client.call("echo", LARGEST) == LARGEST
            assert [each async for each in client.call("repeat", LARGE, stream=True)] == [LARGE, [], LARGE, None]
            with pytest.raises(ValueRefused, match="limit of 4 MiB"):
                await client.call("echo", LARGEST + b"x")


@pytest.mark.parametrize("extra", [None, float("nan"), LARGE], ids=["plain", "nan", "large"])
async def test_dicts_keep_their_order_both_ways(extra: Any) -> None:
    ranking = [{"zebra": {"b": 1, "a": 2}, "moose": extra, "ant": 0}]
    async with Node("host", listen="127.0.0.1:0", discovery=False, secret=SECRET) as host:
        host.add(mirror())
        async with Client(host.addresses, secret=SECRET) as client:
            results = await host.call_each("echo", [ranking])
            for caller in (host, client):
                results.append(await caller.call("echo", ranking))
                results += [each async for each in caller.call("repeat", ranking, stream=True) if each]
            if extra is not LARGE:
                results += [await host.call("echo", ranking, key="one") for _ in range(2)]
    assert {repr(result) for result in results} == {repr(ranking)}
