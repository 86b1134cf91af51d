"""Members that do not come back, and spaces that are dropped, over real sockets and real disks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from gossamer import MemberGone, Message, Node, NotConfirmed, SpaceDropped

NEVER_S = 60.0  # for what takes milliseconds, on a machine that does much else


async def until(holds: Callable[[], Any]) -> None:
    """Wait until something holds that others bring about."""
    async with asyncio.timeout(NEVER_S):
        while not holds():  # noqa: ASYNC110
            await asyncio.sleep(0.01)


def node(name: str, data: Path | None = None, bootstrap: tuple[str, ...] = ()) -> Node:
    return Node(name, secret="s", listen="127.0.0.1:0", discovery=False, data=data, bootstrap=bootstrap)


async def test_a_space_is_dropped_for_all_and_for_who_was_away(tmp_path: Path) -> None:
    async with node("a", tmp_path / "a") as a:
        async with node("b", tmp_path / "b", a.addresses) as b:
            await b.wait_for_members(2, NEVER_S)
            old = a.space("jobs")
            old.list("l").append("x" * 10_000)
            await old.confirm("all", timeout=NEVER_S)
        assert await a.drop_space("jobs") and a.spaces() == []
        with pytest.raises(SpaceDropped):
            old.list("l").append("late")
        a.space("jobs").counter("n").increment()
        async with node("b", tmp_path / "b", a.addresses) as b:
            await until(lambda: b.space("jobs").value == {"n": 1})
            assert await b.drop_space("jobs") and not await b.drop_space("jobs")
            await until(lambda: a.spaces() == [])
    async with node("a", tmp_path / "a") as a:
        assert a.spaces() == [] and a.space("jobs").value == {}


async def test_a_member_that_is_retired_is_waited_for_no_more(tmp_path: Path) -> None:
    got: list[Any] = []

    async def take(message: Message[Any]) -> None:
        got.append(message.body)

    async with AsyncExitStack() as stack:
        a = await stack.enter_async_context(node("a", tmp_path / "a"))
        b = await stack.enter_async_context(node("b", tmp_path / "b", a.addresses))
        c = node("c", tmp_path / "c", a.addresses)
        await c.start()
        await a.wait_for_members(3, NEVER_S)
        gone = c.id
        a.chaos_cut([gone])
        b.chaos_cut([gone])
        await until(lambda: {each.id: each.state for each in a.members()}[gone] == "down")
        a.counter("n").increment()
        with pytest.raises(NotConfirmed):
            await a.space().confirm("all", timeout=0.5)
        await a.send(gone, "a job", durable=True)
        a.retire(gone)
        await a.space().confirm("all", timeout=NEVER_S)
        (dead,) = a.dead_letters()
        assert dead.reason == "it was retired"
        b.on_message(take)
        await a.redeliver(dead.id, to="b")
        await until(lambda: got == ["a job"])
        with pytest.raises(MemberGone):
            await a.send(gone, "another", durable=True)
        for each in (a, b):
            each.chaos_heal()
        c.on_message(take)
        await until(lambda: {each.id: each.state for each in a.members()}[gone] == "alive")
        await a.send(gone, "it is back", durable=True)
        await until(lambda: got[-1] == "it is back")
        await c.stop()
