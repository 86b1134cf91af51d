"""A typed value comes back as it was given, whatever carries it."""

import asyncio
import math
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from typing import Any
from uuid import UUID

import numpy
import pydantic
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer import Agent, BodyInvalid, HandlerFailed, Message, Node, Request, TaskContext, ValueRefused, register_type
from gossamer.crdt.typed.converter import forget_converters
from gossamer.crdt.typed.custom import REGISTERED
from gossamer.sim import World
from tests.mesh.values.samples import ORDER, SAMPLES, Bill, Order, Row, Size

INTEGERS = st.integers(-(2**63), 2**63 - 1)
TIMES = st.datetimes(timezones=st.sampled_from([None, UTC]))
DECIMALS = st.decimals(-1000, 1000, places=2)
KEYS = {
    int: INTEGERS,
    str: st.text(max_size=5),
    bytes: st.binary(max_size=5),
    UUID: st.uuids(),
    Size: st.sampled_from(Size),
    Fraction: st.fractions(),
    tuple[int, bool]: st.tuples(INTEGERS, st.booleans()),
}
LEAVES = KEYS | {
    float | None: st.floats() | st.none(),
    datetime: TIMES,
    timedelta: st.timedeltas(),
    Decimal: DECIMALS,
    Path: st.just(Path("a/b")),
    set[int]: st.sets(INTEGERS, max_size=3),
    Row: st.builds(Row, INTEGERS),
    Order | Bill: st.builds(Order, at=TIMES) | st.builds(Bill, total=DECIMALS, id=st.uuids()),
    numpy.ndarray: st.lists(st.floats(), max_size=3).map(numpy.array),
}


@st.composite
def typed_values(draw: st.DrawFn) -> tuple[Any, Any]:
    """A tuple of several values and its type: one mesh carries them all, which saves time."""
    types, parts = [], []
    for wanted in draw(st.lists(st.sampled_from([*LEAVES]), min_size=4, max_size=8)):
        values = LEAVES[wanted]
        for key in draw(st.lists(st.none() | st.sampled_from([*KEYS]), max_size=2)):
            wanted = list[wanted] if key is None else dict[key, wanted]
            values = st.lists(values, max_size=2) if key is None else st.dictionaries(KEYS[key], values, max_size=2)
        types.append(wanted)
        parts.append(draw(values))
    return tuple(parts), tuple[*types]


def comparable(value: Any) -> Any:
    """Equal for values of equal classes and contents, whatever the order of their keys."""
    if isinstance(value, dict):
        return {repr(key): comparable(item) for key, item in value.items()}
    if isinstance(value, list | tuple | numpy.ndarray):
        return type(value), [*map(comparable, value)]
    return type(value), value if value == value else "NaN"


@pytest.fixture(scope="module", autouse=True)
def fractions_are_registered() -> Iterator[None]:
    register_type(Fraction, str, Fraction)
    yield
    del REGISTERED[Fraction]
    forget_converters()


async def through_messages(here: Node, there: Node, value: Any, wanted: Any, seen: dict[str, Any]) -> None:
    inbox = asyncio.Queue()

    @there.on_message
    def take(message: Message[wanted]) -> None:
        inbox.put_nowait(message.body)

    @there.on("one")
    def one(request: Request[wanted]) -> Any:
        seen["request"] = request.body
        return value

    @there.on("many")
    async def many(request: Request[AsyncIterator[wanted]]) -> Any:
        seen["upload"] = await anext(request.body)
        yield value

    async def upload() -> Any:
        yield value

    seen["reply"] = await here.request(there.id, "one", value, returns=wanted)
    (seen["stream"],) = [item async for item in here.stream(there.id, "many", upload(), returns=wanted)]
    for is_durable in (False, True):
        await here.send(there.id, value, durable=is_durable)
        seen[f"send, durable={is_durable}"] = await inbox.get()
    await here.broadcast(value)
    seen["broadcast"] = await inbox.get()
    async with there.namespace("team").subscribe("news", returns=wanted) as messages:
        await here.namespace("team").publish("news", value)
        seen["topic"] = (await anext(messages)).body
    async with there.group("cooks", returns=wanted) as group:
        await here.group("cooks").send(value)
        seen["group"] = (await anext(aiter(group))).body


async def through_agents(here: Node, there: Node, value: Any, wanted: Any, seen: dict[str, Any]) -> None:
    agent = Agent("echo")

    @agent.capability("echo")
    async def echo(argument: wanted) -> wanted:
        seen.setdefault("argument of a call", argument)
        return value

    @agent.task("job")
    async def job(ctx: TaskContext, argument: wanted) -> wanted:
        seen["argument of a task"] = argument
        seen["step"] = await ctx.step("echo", echo, argument)
        return value

    there.add(agent)
    await asyncio.sleep(1.0)  # in simulated time
    seen["call"] = await here.call("echo", {"argument": value}, returns=wanted)
    seen["task"] = await (await here.submit(job, {"argument": value}))


async def through_storage(here: Node, there: Node, value: Any, wanted: Any, seen: dict[str, Any]) -> None:
    await here.store("own").put("key", value)
    seen["record"] = await here.store("own").get("key", returns=wanted)
    _, seen["scan"] = await anext(here.store("own").scan(returns=wanted))
    await here.voters.found(here.name)
    await here.kv("keys", values=wanted).put("key", value)
    seen["key"] = await there.kv("keys", values=wanted).get("key")
    async with here.lock("deploy", value=value):
        seen["lock"] = (await there.lock("deploy").holder(returns=wanted)).value


@pytest.mark.slow
@settings(max_examples=15, deadline=None)
@given(typed_values())
@example(({1: math.nan}, dict[int, float]))
@example(((numpy.eye(2), Fraction(1, 3), ORDER), tuple[numpy.ndarray, Fraction, Order | Bill]))
@example(SAMPLES["model"])
def test_a_value_comes_back_with_its_type_from_all_that_carries_it(typed: tuple[Any, Any]) -> None:
    value, wanted = typed
    seen: dict[str, Any] = {}
    with World(seed=1) as world:
        here, there = world.spawn(2)
        world.run_for(3.0)
        for carry in (through_messages, through_agents, through_storage):
            world.run(carry(here.node, there.node, value, wanted, seen))
    for carrier, back in seen.items():
        assert comparable(back) == comparable(value), carrier


def test_each_reader_reports_a_value_of_another_type(world: World, caplog: pytest.LogCaptureFixture) -> None:
    node = world.spawn(1)[0].node
    bill, _ = SAMPLES["model"]

    @node.on("pay")
    def pay(request: Request[Bill]) -> Order:
        return ORDER

    async def main() -> None:
        with pytest.raises(BodyInvalid, match="total"):
            await node.request(node.id, "pay", ORDER)
        for wanted in (Bill, World):
            with pytest.raises(HandlerFailed, match="expected type"):
                await node.request(node.id, "pay", bill, returns=wanted)
        await node.store("own").put("last", bill)
        with pytest.raises(ValueRefused, match=r"'last'.*size"):
            await node.store("own").get("last", returns=Order)
        async with node.subscribe("bills", returns=Bill) as messages:
            await node.publish("bills", ORDER)
            await node.publish("bills", bill)
            assert (await anext(messages)).body == bill
            assert messages.dropped == 1

    world.run(main())
    assert "skipped" in caplog.text and "on 'bills'" in caplog.text


class Account(pydantic.BaseModel):
    password: str = pydantic.Field("", exclude=True)


@dataclass
class Login:
    password: str = field(init=False)

    def __post_init__(self):
        self.password = ""


@pytest.mark.parametrize("cls", [Account, Login])
def test_a_private_record_refuses_to_lose_a_field(cls) -> None:
    async def write(store):
        value = cls()
        await store.put("all", {"ann": [value]})
        value.password = "x"
        with pytest.raises(ValueRefused, match=r"ann\[0\]\.password"):
            await store.put("all", {"ann": [value]})
        return await store.get("all", returns=dict[str, list[cls]])

    with World(seed=1) as world:
        (one,) = world.spawn(1)
        assert world.run_in(one, write(one.node.store("accounts"))) == {"ann": [cls()]}
