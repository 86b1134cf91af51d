"""Contended locks in tasks that fail, find a lock taken, or write outside of steps. The oracle is the balance."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest
from msgspec.structs import replace

from gossamer import Agent, Fatal, LeaseLost, LockTimeout, TaskContext, TaskFailed, VersionMismatch
from gossamer.mesh.extensions.consensus.recipes.lock import Lock
from gossamer.mesh.extensions.tasks.execution import leases, run
from gossamer.mesh.extensions.tasks.journal.entries import LeaseEnded, Started
from gossamer.sim import World
from tests import inside
from tests.mesh.extensions.consensus.test_task_leases import TTL_S, Bank, deposit_one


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


def fail_in_block(bank: Branch, step: str, *, times: int = 1, has_rival: bool = True) -> Any:
    """Return a deposit of 10 that has failed before ``step``. The rival then deposits 1."""
    bugs = [Fatal("bug") for _ in range(times)]

    async def reach(name: str) -> None:
        if name == step and bugs:
            raise bugs.pop()

    async def job(ctx: TaskContext) -> None:
        try:
            async with bank.lock() as lease:
                await ctx.sleep(1)
                await reach("read")
                balance = await ctx.step("read", bank.read)
                await reach("write")
                await ctx.step("write", bank.write, balance + 10, if_held=lease)
                await reach("end")
            await ctx.sleep(20)
        except asyncio.CancelledError:
            await ctx.step("close", bank.write, 0)
            raise

    task = bank.start(job, retries=0)
    with pytest.raises(TaskFailed, match="bug"):
        bank.do(task.result())
    if has_rival:
        bank.do(deposit_one(bank.office.node))
    return task


def retry_until_held(bank: Branch, task: Any, **options: Any) -> None:
    bank.do(task.retry(**options))
    bank.world.run_for(50)  # with a second replay
    assert bank.do(task.refresh()).state == "pending"
    assert f"resolve {task.id} --accept" in task.reason and f"retry {task.id} --from-step read`" in task.reason
    assert bank.do(bank.office.node.lock("ann").holder()) is None


@pytest.mark.parametrize("is_held", [False, True])
@pytest.mark.parametrize("step", ["write", "end"])
def test_after_another_holder_a_person_decides_how_a_block_continues(bank: Branch, step: str, is_held: bool) -> None:
    task = fail_in_block(bank, step)
    assert "--accept" in task.known.error and "--from-step read`" in task.known.error
    if is_held:
        retry_until_held(bank, task)
    bank.do(task.retry(from_step="read") if step == "write" else task.resolve(accept=True))
    bank.do(task.result(timeout=30))
    assert bank.balance() == 111


@pytest.mark.parametrize(("step", "has_rival"), [("read", True), ("write", False), ("end", False)])
def test_a_retry_needs_no_decision_without_results_or_another_holder(bank: Branch, step: str, has_rival: bool) -> None:
    task = fail_in_block(bank, step, has_rival=has_rival)
    bank.do(task.retry())
    bank.world.run_for(6)
    bank.do(deposit_one(bank.office.node))
    bank.replay()
    bank.do(task.result())
    assert bank.balance() == 111 + has_rival


def test_accepted_results_need_another_decision_after_the_next_holder(bank: Branch) -> None:
    task = fail_in_block(bank, "end", times=2)
    bank.do(task.resolve(accept=True))
    with pytest.raises(TaskFailed, match="bug"):
        bank.do(task.result())
    bank.do(deposit_one(bank.office.node))
    retry_until_held(bank, task)


def test_a_retry_from_the_middle_of_a_block_is_held_and_can_be_canceled(bank: Branch) -> None:
    task = fail_in_block(bank, "end")
    retry_until_held(bank, task, from_step="write")
    assert bank.balance() == 111
    bank.do(task.cancel())
    bank.world.run_for(10)
    assert (bank.do(task.refresh()).state, bank.balance()) == ("canceled", 0)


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
        older.setattr(run.RunningAttempt, "acquire_lock", lambda _, lock: inside.unrecorded_claim(lock))
        bank.replay()
        bank.world.run_for(TTL_S + 2)
    bank.replay()
    bank.do(task.answer(True, question="go?"))
    bank.do(task.result())
    assert bank.balance() == 110


@pytest.mark.parametrize("is_of_0_8", [False, True])
def test_a_replay_leaves_a_lost_block_as_its_first_run_did(bank: Branch, monkeypatch, is_of_0_8: bool) -> None:
    exits = []

    async def job(ctx: TaskContext) -> None:
        try:
            async with bank.lock():
                await ctx.step("read", bank.read)
            exits.append("no error")
        except LeaseLost:
            exits.append("lost")
        await ctx.ask("go?")

    with monkeypatch.context() as old:
        if is_of_0_8:
            old.setattr(Lock, "_report_loss", lambda *_: None)
            old.setattr(leases, "LeaseEnded", lambda *fields: LeaseEnded(*fields[:3]))
        task = bank.start(job)
        lock = bank.office.node.lock("ann")
        bank.do(lock.evict(bank.do(lock.holder()).token))
        bank.world.run_for(3)
    bank.replay()
    bank.do(task.answer(True))
    bank.world.run_for(5)
    assert len(exits) > 1 and set(exits) == {"no error" if is_of_0_8 else "lost"}


def test_a_gap_after_the_last_step_of_a_block_does_not_repeat_it(bank: Branch) -> None:
    async def job(ctx: TaskContext) -> None:
        async with bank.lock():
            await ctx.step("write", bank.write, 110)
            if ctx.epoch == 1:
                await asyncio.Event().wait()  # the crash comes before the exit

    task = bank.start(job)
    bank.worker.crash()
    bank.do(deposit_one(bank.office.node))
    bank.worker.restart()
    bank.world.run_in(bank.worker, bank.add())
    bank.do(task.result())
    assert bank.balance() == 111
