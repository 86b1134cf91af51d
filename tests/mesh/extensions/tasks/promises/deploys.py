"""Generated deploys: programs in which an amount flows through all calls, and edits of them.

Unlike in ``program``, a call has an ``id`` beside its name. It stands for the effect, which a rename does not change.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from itertools import count
from random import Random
from typing import Any
from zlib import crc32

from gossamer import Agent, Fatal, TaskContext
from tests.mesh.extensions.tasks.promises.program import Data, data, walk

SIMPLE = ("step", "step", "once", "once", "once", "ask", "child", "sleep", "pause", "uuid")
HELPER = "helper"  # an edit in another module, which the fingerprint does not show
HARMLESS = ("bodies", "append")
EDITS = ("add", "remove", "rename", "reorder", "move")


@data
class Call(Data):
    """``fails`` until the task is retried. ``has_time``: one of its arguments is the current time."""

    kind: str
    id: int
    name: str
    seconds: float = 0.0
    fails: bool = False
    has_time: bool = False
    bodies: tuple[tuple[Call, ...], ...] = ()


@data
class Release(Data):
    """``fee`` is what the bodies of steps add to the amount. ``price`` is its first value, from another module."""

    calls: tuple[Call, ...]
    fee: int = 1
    price: int = 100


class Releases:
    """Draws a release, and changes of it."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.ids = count(1)

    def first(self) -> Release:
        return Release(self.calls(self.rng.randint(4, 7), ("parallel", "nested", "lock")))

    def calls(self, length: int, blocks: tuple[str, ...] = ()) -> tuple[Call, ...]:
        return tuple(self.call(self.rng.choice(SIMPLE + blocks), blocks) for _ in range(length))

    def call(self, kind: str, blocks: tuple[str, ...] = ()) -> Call:
        rng = self.rng
        id = next(self.ids)
        inner = tuple(block for block in blocks if block != kind)
        branches = {"parallel": 2, "nested": 1, "lock": 1}.get(kind, 0)
        return Call(
            kind=kind,
            id=id,
            name=f"{kind}{id}",
            seconds=rng.choice((0.0, 0.3, 1.0, 3.0)),
            fails=kind in ("step", "child") and rng.random() < 0.15,
            # A time in a question would hold the task after a harmless deploy too.
            has_time=kind in ("once", "ask", "child") and rng.random() < 0.2 and kind != "ask",
            bodies=tuple(self.calls(rng.randint(1, 3), inner) for _ in range(branches)),
        )

    def changed(self, release: Release, edit: str) -> Release:
        if edit == "bodies":
            return replace(release, fee=release.fee + 100)
        if edit == HELPER:
            return replace(release, price=release.price + 20)
        if edit == "append":
            return replace(release, calls=release.calls + self.calls(2))
        return replace(release, calls=self.edited(release.calls, edit))

    def edited(self, before: tuple[Call, ...], edit: str) -> tuple[Call, ...]:
        if not before:
            return self.calls(1)
        calls = list(before)
        # An early call is more often recorded by the time of the deploy.
        at, other = sorted(self.rng.choices(range(len(calls)), k=2))
        call = calls[at]
        if call.bodies and self.rng.random() < 0.7:
            calls[at] = replace(call, bodies=(self.edited(call.bodies[0], edit), *call.bodies[1:]))
        elif edit == "add":
            calls[at:at] = self.calls(1)
        elif edit == "remove":
            del calls[at]
        elif edit == "rename":
            calls[at] = renamed(call)
        elif edit == "move":
            calls = list(map(moved, calls))
        else:
            calls.insert(other + 1, calls.pop(at))
        return tuple(calls)


def renamed(call: Call) -> Call:
    return replace(call, name=f"{call.name}x", bodies=tuple(tuple(map(renamed, body)) for body in call.bodies))


def moved(call: Call) -> Call:
    """Move a payment into a child, or out of one."""
    kind = {"once": "child", "child": "once"}.get(call.kind)
    return call if kind is None else replace(renamed(call), kind=kind)


def calls_in(*releases: Release) -> Iterator[Call]:
    return (call for call in walk(releases) if isinstance(call, Call))


class Bank:
    """The oracle, outside of all nodes. An effect is a payment or an approval."""

    def __init__(self) -> None:
        self.paid: dict[tuple[int, int], list[int]] = defaultdict(list)  # by order and call
        self.misled: list[str] = []  # work that has followed from an effect with another amount
        self.retried: set[int] = set()
        self.events = 0
        self.build = 0  # of the release that ran last

    def agent(self, whole: Release) -> Agent:
        pricing = type("pricing", (), {"price": whole.price})  # the fingerprint does not look into a class
        release = replace(whole, price=0)
        agent = Agent("shop")
        build = crc32(repr(release).encode())  # a text in a closure is no other code

        @agent.task("order", retries=0)
        async def order(ctx: TaskContext, number: int) -> list[str]:
            wrong: list[str] = []
            self.build = build
            await Order(self, agent, ctx, number).run(release.calls, pricing.price, release.fee, wrong)
            return wrong

        @agent.task("part")
        async def part(ctx: TaskContext, number: int, call: Call, amount: int, at: float) -> int:
            paid = await ctx.once("pay", self.pay, number, call.id, amount)
            await ctx.step("work", self.work, number, call)
            return paid

        return agent

    async def pay(self, number: int, id: int, amount: int) -> int:
        self.paid[number, id].append(amount)
        self.events += 1
        return amount

    async def work(self, number: int, call: Call) -> None:
        self.events += 1
        await asyncio.sleep(call.seconds)
        if call.fails and number not in self.retried:
            raise Fatal("declined")


class Order:
    """Interprets a release. ``wrong`` gets each effect whose amount is not the one that this run has."""

    def __init__(self, bank: Bank, agent: Agent, ctx: TaskContext, number: int) -> None:
        self.bank = bank
        self.agent = agent
        self.ctx = ctx
        self.number = number

    async def run(self, calls: tuple[Call, ...], amount: int, fee: int, wrong: list[str]) -> int:
        for call in calls:
            if call.kind not in ("once", "ask", "child"):
                amount = await self.compute(call, amount, fee, wrong)
            elif (actual := await self.effect(call, amount, list(wrong))) != amount:
                wrong.append(f"{call.name} was for {actual}, and is taken for {amount}")
        return amount

    async def effect(self, call: Call, amount: int, wrong: list[str]) -> int:
        async def pay(payment: dict[str, Any]) -> int:
            self.bank.misled += wrong
            paid = await self.bank.pay(self.number, call.id, payment["amount"])
            await asyncio.sleep(call.seconds / 10)
            return paid

        payment = {"amount": amount, "at": time.time() if call.has_time else 0.0}
        if call.kind == "once":
            return await self.ctx.once(call.name, pay, payment)
        if call.kind == "ask":
            return await self.ctx.ask(str(amount), payment, name=call.name)
        return await (await self.ctx.submit("part", {"number": self.number, "call": call, **payment}, name=call.name))

    async def compute(self, call: Call, amount: int, fee: int, wrong: list[str]) -> int:
        async def step() -> tuple[int, list[str]]:
            inner: list[str] = []
            result = await self.run(call.bodies[0], amount, fee, inner) if call.bodies else amount
            await self.bank.work(self.number, call)
            return result + call.id + fee, inner

        match call.kind:
            case "step" | "nested":
                amount, inner = await self.ctx.step(call.name, step)
                wrong += inner
            case "parallel":
                return sum(await asyncio.gather(*(self.run(body, amount, fee, wrong) for body in call.bodies)))
            case "lock":
                async with self.agent.node.lock("till"):
                    return await self.run(call.bodies[0], amount, fee, wrong)
            case "uuid":
                return amount + (await self.ctx.uuid(call.name)).int % 100
            case "sleep":
                await self.ctx.sleep(call.seconds, call.name)
            case "pause":
                await asyncio.sleep(call.seconds)
        return amount
