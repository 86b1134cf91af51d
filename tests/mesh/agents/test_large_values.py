"""Arguments, results and items of streams pass up to one limit, whatever a single message takes."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Any

import pytest

from mesh import Agent, HandlerFailed, ValueRefused
from mesh.agents.conversation import Conversation
from mesh.agents.large_values import VALUE_BYTES_MAX
from mesh.transport import codec
from tests.mesh.gateway.agents import two_nodes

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
    async def repeat(value: Any) -> AsyncGenerator[Any, None]:
        for each in (value, [], value[::-1], None):
            yield each

    @agent.capability("make")
    async def make(size: int) -> bytes:
        return bytes(size)

    @agent.capability("make each")
    async def make_each(size: int) -> AsyncGenerator[bytes, None]:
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
