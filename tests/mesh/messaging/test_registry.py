"""Several handlers on one node: who gets what, when a message is handled, and how they are taken away."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from typing import Any

import pytest

from gossamer import BodyInvalid, HandlerFailed, Message, Node, NoHandler, Request
from gossamer.sim.world import World
from tests.mesh.messaging.conftest import Start


def test_each_handler_gets_the_messages_that_fit_its_annotation(world: World, start: Start) -> None:
    a, b = start(2)
    got: list[Any] = []

    @b.node.on_message
    async def numbers(message: Message[int]) -> None:
        got.append(("numbers", message.body))

    @b.node.on_message
    def texts(message: Message[str]) -> None:
        got.append(("texts", message.body))

    b.node.on_message(numbers)  # again: it is registered once
    world.run(a.node.send(b.node.id, 1, ack=True))
    world.run(a.node.send(b.node.id, "x", ack=True))
    assert got == [("numbers", 1), ("texts", "x")]
    with pytest.raises(BodyInvalid):
        world.run(a.node.send(b.node.id, [], ack=True))
    b.node.on_message(everything := lambda message: got.append(("all", message.body)))
    world.run(a.node.send(b.node.id, 2, ack=True))
    world.run(a.node.send(b.node.id, [], ack=True))
    assert got[2:] == [("numbers", 2), ("all", 2), ("all", [])]
    b.node.off(everything)
    b.node.off(numbers)
    b.node.off(texts)
    with pytest.raises(NoHandler):
        world.run(a.node.send(b.node.id, 3, ack=True))


def test_a_message_is_handled_once_all_succeeded_and_each_has_its_turn(world: World, start: Start) -> None:
    a, b = start(2)
    got: list[str] = []

    @b.node.on_message
    def broken(message: Message[int]) -> None:
        got.append("broken")
        if got.count("broken") < 3:
            raise RuntimeError("a mistake")

    b.node.on_message(lambda message: got.append("other"))
    with pytest.raises(HandlerFailed, match="a mistake"):
        world.run(a.node.send(b.node.id, 1, ack=True))
    assert got == ["broken", "other"]
    world.run(a.node.send(b.node.id, 2, durable=True))
    world.run_for(60.0)
    assert got == ["broken", "other"] * 2 + ["broken"], "who had taken the message does not get it again"
    assert a.node.dead_letters() == []


def test_what_one_handler_wrote_and_the_disk_refused_is_written_again(world: World, start: Start) -> None:
    a, b = start(2)
    tries: list[int] = []
    b.node.on_message(lambda message: b.node.counter("n").increment())

    @b.node.on_message
    def broken(message: Message[Any]) -> None:
        tries.append(1)
        if len(tries) == 1:
            raise RuntimeError("a mistake")

    with b.failing_disk():
        world.run(a.node.send(b.node.id, 1, durable=True))
        world.run_for(0.5)
        assert tries == [1] and b.node.counter("n").value == 0
    world.run_for(120.0)
    assert len(tries) == 2 and b.node.counter("n").value == 1


def test_a_set_up_that_runs_again_doubles_nothing(world: World, start: Start, caplog: pytest.LogCaptureFixture) -> None:
    """Programs of the first release rely on it: there the last handler was the only one."""
    (a,) = start(1)
    got: list[tuple[int, Any]] = []

    def set_up(time: int) -> None:
        @a.node.on_message
        def take(message: Message[Any]) -> None:
            got.append((time, message.body))

        a.node.on("time")(lambda request: time)

    def cell(text: str, name: str) -> None:
        exec(compile(text, name, "exec"), {"node": a.node, "got": got, "__name__": "__main__"})

    set_up(1)
    set_up(2)
    cell("@node.on_message\ndef told(message): got.append((3, message.body))", "cell 1")
    cell("\n@node.on_message\ndef told(message): got.append((4, message.body))", "cell 1, edited")
    world.run(a.node.send(a.node.id, "x", ack=True))
    assert got == [(2, "x"), (4, "x")] and world.run(a.node.request(a.node.id, "time")) == 2
    assert not caplog.records


def test_a_handler_takes_itself_and_others_away(world: World, start: Start) -> None:
    a, b = start(2)
    got: list[str] = []

    @b.node.on_message
    async def once(message: Message[int]) -> None:
        b.node.off(once)
        b.node.off(never)
        await asyncio.sleep(1.0)
        got.append("once")

    @b.node.on_message
    def never(message: Message[int]) -> None:
        got.append("never")

    @b.node.on("last words")
    async def last(request: Request[Any]) -> str:
        b.node.off(last)
        await asyncio.sleep(1.0)
        return "answered"

    world.run(a.node.send(b.node.id, 1, ack=True))
    assert got == ["once"] and world.run(a.node.request(b.node.id, "last words")) == "answered"
    with pytest.raises(NoHandler, match=r"@node.on\('last words'\)"):
        world.run(a.node.request(b.node.id, "last words"))
    b.node.off(last)  # twice does no harm
    with pytest.raises(TypeError, match="handler function"):
        b.node.off("last words")  # type: ignore[arg-type]


def test_a_stream_that_runs_goes_on_when_its_handler_is_taken_away(world: World, start: Start) -> None:
    a, b = start(2)

    @b.node.on("count")
    async def count(request: Request[int]) -> AsyncIterator[int]:
        for each in range(request.body):
            b.node.off(count)
            yield each

    async def read() -> list[int]:
        return [each async for each in a.node.stream(b.node.id, "count", 3)]

    assert world.run(read()) == [0, 1, 2]
    with pytest.raises(NoHandler):
        world.run(read())


def test_the_newest_answers_a_name_and_the_log_names_both(
    world: World, start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    a, b = start(2)

    class Component:
        def __init__(self, name: str) -> None:
            self.name = name

        def who(self, request: Request[Any]) -> str:
            return self.name

    one, two = Component("one"), Component("two")
    assert b.node.on("who")(one.who) == one.who
    b.node.on("who")(one.who)
    assert not caplog.records
    b.node.on("who")(two.who)
    (line,) = caplog.messages
    assert line.count("Component.who (") == 2 and line.count(f"{__file__}:") == 2 and "'who'" in line
    b.node.off(one.who)  # which no longer answers anyway
    assert world.run(a.node.request(b.node.id, "who")) == "two"
    b.node.on("also")(two.who)
    b.node.off(two.who, "who")
    with pytest.raises(NoHandler):
        world.run(a.node.request(b.node.id, "who"))
    assert world.run(a.node.request(b.node.id, "also")) == "two"


async def test_handlers_come_and_go_before_and_after_the_node_runs() -> None:
    node = Node("alone", listen="127.0.0.1:0", discovery=False)
    got: list[Any] = []
    node.on_message(got.append)
    node.on("x")(lambda request: "x")
    node.off(got.append)
    async with node:
        with pytest.raises(NoHandler):
            await node.send(node.id, 1, ack=True)
        assert await node.request(node.id, "x") == "x"
    node.on_message(take := lambda message: got.append(message.body))
    async with node:
        await node.send(node.id, 2, ack=True)
    node.off(take)
    assert got == [2]


def test_an_async_generator_is_no_handler_for_messages() -> None:
    node = Node("alone")

    async def items(message: Message[Any]) -> AsyncIterator[int]:
        yield 1

    with pytest.raises(TypeError, match="async generator"):
        node.on_message(items)


class Broken(logging.Handler):
    """A log handler of a program, with a mistake in it."""

    def emit(self, record: logging.LogRecord) -> None:
        raise RuntimeError("a mistake in the program's own logging")


def test_a_log_handler_that_raises_costs_neither_a_link_nor_an_answer(
    world: World, capsys: pytest.CaptureFixture[str]
) -> None:
    broken = Broken()
    logging.getLogger("gossamer").addHandler(broken)
    logging.getLogger("gossamer").setLevel(logging.DEBUG)
    try:
        a, b = world.spawn(2)
        world.run(a.node.wait_for_members(2, timeout=10.0))
        b.node.on("fail")(lambda request: 1 / 0)
        with pytest.raises(HandlerFailed, match="ZeroDivisionError"):
            world.run(a.node.request(b.node.id, "fail"))
    finally:
        logging.getLogger("gossamer").removeHandler(broken)
        logging.getLogger("gossamer").setLevel(logging.NOTSET)
    assert "own logging" in capsys.readouterr().err
