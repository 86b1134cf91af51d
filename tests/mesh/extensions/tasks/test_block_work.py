"""A lock or a quota stays held while a step of its block still runs. The oracle is a balance outside of the mesh."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest

from gossamer import Agent, Fatal, Node, TaskContext, TaskFailed, UsageError
from gossamer.blocking import BlockingTaskContext
from gossamer.mesh.extensions.agents.control import Drain
from gossamer.mesh.extensions.consensus.base.events import LeaseExpired
from gossamer.sim import World

DEPOSIT_S = 40  # longer than a lease, and than each grace
TTL_S = 9


class Bank:
    """One node, on which a task of the test deposits 10, and a rival then deposits 100."""

    def __init__(self, world: World[Any], kind: str) -> None:
        self.world = world
        self.kind = kind
        self.balance = 0
        (self.host,) = world.spawn(1, program=Node)
        self.node = self.host.node
        self.do(self._prepare())

    async def _prepare(self) -> None:
        await self.node.voters.found(self.host.name)
        self.node.namespace("default").quota("account").grant(1)

    def do(self, work: Any) -> Any:
        return self.world.run_in(self.host, work, within=5000)

    def account(self, node: Any = None) -> Any:
        node = node or self.node
        if self.kind == "lock":
            return node.lock("account", TTL_S)
        return node.namespace("default").quota("account").hold(wait=5000)

    def deposit_in_thread(self) -> None:
        balance = self.balance
        time.sleep(DEPOSIT_S)
        self.balance = balance + 10

    async def deposit_in_job(self) -> None:
        await asyncio.to_thread(self.deposit_in_thread)

    async def deposit(self, seconds: float = DEPOSIT_S) -> None:
        balance = self.balance
        await asyncio.sleep(seconds)
        self.balance = balance + 10

    def start(self, function: Callable[..., Any], **options: Any) -> Any:
        async def submit() -> Any:
            self.agent = Agent("bank")
            self.agent.task("job", **options)(function)
            self.node.add(self.agent)
            return await self.node.submit("job")

        task = self.do(submit())
        self.world.run_for(1)
        return task

    def compete(self, after_s: float = 0) -> float:
        """Make the rival's deposit, and return how long it has waited."""

        async def rival() -> None:
            await asyncio.sleep(after_s)
            async with self.account():
                self.balance += 100

        began = self.world.now
        self.do(rival())
        waited_s = self.world.now - began
        self.world.run_for(2 * DEPOSIT_S)
        return waited_s


@pytest.fixture(params=["lock", "quota"])
def bank(request: pytest.FixtureRequest) -> Iterator[Bank]:
    with World(seed=1, skip_idle=True) as world:
        yield Bank(world, request.param)


async def fail(after_s: float) -> None:
    await asyncio.sleep(after_s)
    raise Fatal("no")


@pytest.mark.parametrize("is_forced", [False, True])
@pytest.mark.parametrize("work", ["thread", "job", "plain task"])
def test_a_cancel_frees_nothing_before_the_step_has_ended(bank: Bank, work: str, is_forced: bool) -> None:
    async def job(ctx: TaskContext) -> None:
        async with bank.account():
            await ctx.step("deposit", bank.deposit_in_job if work == "job" else bank.deposit_in_thread)

    def plain(ctx: BlockingTaskContext) -> None:
        with bank.account(bank.agent.node):
            ctx.step("deposit", bank.deposit_in_thread)

    task = bank.start(plain if work == "plain task" else job)
    bank.do(task.cancel(force=is_forced))
    assert bank.compete() < DEPOSIT_S + 3
    assert bank.balance == 110


@pytest.mark.parametrize("is_caught", [False, True])
@pytest.mark.parametrize("how", ["group", "gather", "gather at once", "wait_for", "timeout", "caught inside"])
def test_an_error_frees_nothing_before_the_step_has_ended(bank: Bank, how: str, is_caught: bool) -> None:
    async def block(ctx: TaskContext) -> None:
        match how:
            case "group":
                async with asyncio.TaskGroup() as group:
                    group.create_task(ctx.once("deposit", bank.deposit))
                    group.create_task(ctx.step("fail", fail, 3))
            case "gather":
                await asyncio.gather(ctx.once("deposit", bank.deposit), ctx.step("fail", fail, 3))
            case "gather at once":
                await asyncio.gather(ctx.once("deposit", bank.deposit), fail(0))
            case "wait_for":
                await asyncio.wait_for(ctx.once("deposit", bank.deposit), 5)
            case "timeout":
                await ctx.options(timeout=5, retries=0).step("deposit", bank.deposit_in_thread)
            case "caught inside":
                with suppress(TimeoutError):
                    await asyncio.wait_for(ctx.once("deposit", bank.deposit), 5)

    async def job(ctx: TaskContext) -> None:
        with suppress(Exception if is_caught else ()):
            async with bank.account():
                await block(ctx)
        await ctx.step("next", time.time)
        await ctx.sleep(DEPOSIT_S)

    bank.start(job, retries=0)
    assert bank.compete() < DEPOSIT_S + 3
    never_begins = how == "gather at once" and not is_caught
    assert bank.balance == (100 if never_begins else 110)


def test_the_next_attempt_keeps_it_for_the_thread_of_the_last(bank: Bank) -> None:
    runs = []
    losses: list[LeaseExpired] = []

    async def job(ctx: TaskContext) -> None:
        async with bank.account():
            runs.append(bank.balance)
            with suppress(TimeoutError):
                await ctx.options(timeout=5, retries=0).step("deposit", bank.deposit_in_thread)
            if len(runs) == 1:
                raise ConnectionError

    async def listen() -> None:
        async for event in bank.node.events():
            if isinstance(event, LeaseExpired):
                losses.append(event)

    bank.world.start_in(bank.host, listen())
    task = bank.start(job, retries=1)
    bank.compete()
    bank.do(task.result())
    assert (bank.balance, len(runs), losses) == (110, 2, [])


def test_a_drain_moves_no_task_from_its_thread_in_an_open_block(bank: Bank) -> None:
    nodes = [bank.node]

    async def job(ctx: TaskContext) -> None:
        async with bank.account(nodes[-1]):
            with suppress(TimeoutError):
                await ctx.options(timeout=3, retries=0).step("deposit", bank.deposit_in_thread)
            await ctx.sleep(8)

    def successor(name: str, **options: Any) -> Node:
        agent = Agent("bank")
        agent.task("job")(job)
        node = Node(name, **options)
        node.add(agent)
        nodes.append(node)
        return node

    task = bank.start(job)
    bank.world.spawn(1, program=successor)
    bank.world.run_for(4)
    bank.world.start_in(bank.host, Drain().answer(bank.node))
    bank.compete()
    bank.do(task.result())
    assert bank.balance == 110


def test_the_function_continues_at_once_and_the_rival_after_an_hour(bank: Bank) -> None:
    times = []

    async def job(ctx: TaskContext) -> None:
        with suppress(TimeoutError):
            async with bank.account():
                times.append(bank.world.now)
                await asyncio.wait_for(ctx.once("deposit", bank.deposit, 10_000), 5)
        await ctx.step("next", int)
        times.append(bank.world.now)
        await ctx.sleep(10_000)

    bank.start(job)
    assert bank.compete(after_s=3590) == pytest.approx(3605, abs=4)
    assert times[1] - times[0] < 6


def test_a_step_of_another_branch_keeps_nothing(bank: Bank) -> None:
    async def job(ctx: TaskContext) -> None:
        async def guarded() -> None:
            async with bank.account():
                await ctx.sleep(3)

        async def beside() -> None:
            await ctx.sleep(1)
            await ctx.once("slow", asyncio.sleep, DEPOSIT_S)

        await asyncio.gather(guarded(), beside())

    bank.start(job)
    assert bank.compete() < 6


def test_a_step_that_asks_for_it_does_not_wait_for_itself(bank: Bank) -> None:
    async def later() -> None:
        await asyncio.sleep(3)
        async with bank.account():
            await bank.deposit(1)

    async def job(ctx: TaskContext) -> None:
        async with bank.account():
            background = asyncio.create_task(ctx.step("later", later))
            await ctx.sleep(1)
        await background

    bank.start(job)
    bank.world.run_for(10)
    assert bank.balance == 10


@pytest.mark.parametrize("form", ["same step", "next step"])
def test_a_retry_begins_nothing_beside_the_thread_of_the_failed_attempt(bank: Bank, form: str) -> None:
    runs = []

    def deposit() -> None:
        runs.append(bank.balance)
        if len(runs) == 1:
            bank.deposit_in_thread()
        else:
            bank.balance += 100

    async def job(ctx: TaskContext) -> None:
        async with bank.account():
            await ctx.step("prepare", int)  # with a result, the retry continues the block under its former lease
            with suppress(TimeoutError if form == "next step" else ()):
                await ctx.options(timeout=5, retries=0).step("deposit", deposit)
            if form == "next step":
                await ctx.options(retries=0).step("check", check)

    def check() -> None:
        if not is_repaired:
            raise Fatal("no")
        deposit()

    is_repaired = False
    task = bank.start(job, retries=0)
    with pytest.raises(TaskFailed):
        bank.do(task.result())
    is_repaired = True
    with suppress(UsageError):
        bank.do(task.retry())
    bank.world.run_for(2 * DEPOSIT_S)
    if bank.do(task.refresh()).state == "failed":
        bank.do(task.retry())
    bank.do(task.result())
    assert bank.balance == 110
