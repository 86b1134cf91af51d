"""Contended locks in tasks that fail, find a lock taken, or write outside of steps. The oracle is the balance."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest
from msgspec.structs import replace

from gossamer import Agent, Fatal, LockTimeout, TaskContext, TaskFailed, VersionMismatch
from gossamer.sim import World
from mesh.work.tasks.execution import run
from mesh.work.tasks.journal.entries import Started
from tests import inside
from tests.mesh.consensus.test_task_leases import TTL_S, Bank, deposit_one


class Branch(Bank):
    """A bank whose only worker runs the function of a test."""

    def __init__(self, world: World[Any]) -> None:
        super().__init__(world, workers=1)
        (self.worker,) = self.workers

    def start(self, function: Callable[..., Any], **options: Any) -> Any:
        async def add() -> None:
            agent = Agent("branch")
            agent.task("job", **options)(function)
            self.worker.node.add(agent)

        self.add = add
        self.world.run_in(self.worker, add())
        task = self.submit("job")
        self.world.run_for(1)
        return task

    def replay(self) -> None:
        self.worker.stop()
        self.worker.restart()
        self.world.run_in(self.worker, self.add())

    def lock(self, **options: Any) -> Any:
        return self.worker.node.lock("ann", TTL_S, **options)

    async def read(self) -> int:
        await asyncio.sleep(2)  # for a rival to join the queue
        return await self.worker.node.kv("accounts").get("ann", 100)

    async def write(self, value: int, **options: Any) -> int:
        return await self.worker.node.kv("accounts").put("ann", value, **options)


@pytest.fixture
def bank() -> Iterator[Branch]:
    with World(seed=1) as world:
        yield Branch(world)


def test_a_block_that_has_ended_replays_the_results_of_its_fenced_writes(bank: Branch) -> None:
    versions = []

    async def job(ctx: TaskContext) -> None:
        async with bank.lock() as lease:
            versions.append(await bank.write(await ctx.step("read", bank.read) + 10, if_held=lease))
            with pytest.raises(VersionMismatch):
                await bank.write(0, if_version=0, if_held=lease)
        await ctx.sleep(5)

    task = bank.start(job)
    bank.do(deposit_one(bank.office.node))
    bank.replay()
    bank.do(task.result())
    first, replayed = versions
    assert (replayed, bank.balance()) == (first, 111)


@pytest.mark.parametrize("place", ["task", "step"])
def test_the_lock_is_kept_over_errors_before_and_after_the_write(bank: Branch, place: str) -> None:
    runs = []

    async def deposit(ctx: TaskContext) -> None:
        async with bank.lock() as lease:
            runs.append(lease.token)
            balance = await ctx.step("read", bank.read)
            if len(runs) > 1:
                await ctx.step("write", bank.write, balance + 10)
            if len(runs) < 3:
                raise ConnectionError

    async def nested(ctx: TaskContext) -> None:
        await ctx.options(retries=2).step("outer", deposit, ctx)

    task = bank.start(deposit if place == "task" else nested, retries=2)
    bank.do(deposit_one(bank.office.node))
    bank.do(task.result())
    assert (runs, bank.balance()) == (runs[:1] * 3, 111)


def test_an_error_that_is_caught_frees_the_lock(bank: Branch) -> None:
    async def job(ctx: TaskContext) -> None:
        for name in "ab":
            with suppress(ConnectionError):
                async with bank.lock(timeout=0):
                    await ctx.step(name, int)
                    raise ConnectionError

    bank.do(bank.start(job, retries=0).result())
    assert bank.do(bank.office.node.lock("ann").holder()) is None


def test_one_retry_repeats_a_failed_block_after_another_holder(bank: Branch) -> None:
    bugs = [Fatal("bug")]

    async def write(value: int) -> None:
        if bugs:
            raise bugs.pop()
        await bank.write(value)

    async def job(ctx: TaskContext) -> None:
        async with bank.lock():
            await ctx.step("write", write, await ctx.step("read", bank.read) + 10)

    task = bank.start(job, retries=0)
    bank.do(deposit_one(bank.office.node))
    with pytest.raises(TaskFailed, match=r"bug.*repeats 'read'"):
        bank.do(task.result())
    bank.do(task.retry())
    bank.do(task.result())
    assert bank.balance() == 111


@pytest.mark.parametrize(("is_caught", "expected"), [(True, ["busy"]), (False, ["busy", "work"])])
def test_a_lock_timeout_is_replayed_unless_it_fails_the_attempt(bank: Branch, is_caught: bool, expected: Any) -> None:
    effects: list[str] = []

    async def job(ctx: TaskContext) -> None:
        try:
            async with bank.lock(timeout=0):
                await ctx.once("work", effects.append, "work")
        except LockTimeout:
            await ctx.once("busy", effects.append, "busy")
            if not is_caught:
                raise
        await ctx.sleep(5)

    lease = bank.do(bank.office.node.lock("ann").acquire())
    task = bank.start(job)
    bank.do(lease.release())
    bank.replay()
    bank.do(task.result())
    assert effects == expected


def test_the_lease_of_an_owner_of_0_3_is_no_rival(bank: Branch, monkeypatch: pytest.MonkeyPatch) -> None:
    async def job(ctx: TaskContext) -> None:
        async with bank.lock():
            balance = await ctx.step("read", bank.read)
            await ctx.ask("go?")
            await ctx.step("write", bank.write, balance + 10)

    task = bank.start(job)
    bank.world.run_for(2)
    with monkeypatch.context() as older:
        older.setattr(run, "Started", lambda **fields: replace(Started(**fields), code=b""))
        older.setattr(run.Attempt, "acquire_lock", lambda _, lock: inside.unrecorded_claim(lock))
        bank.replay()
        bank.world.run_for(TTL_S + 2)
    bank.replay()
    bank.do(task.answer(True, question="go?"))
    bank.do(task.result())
    assert bank.balance() == 110
