"""Locks inside durable tasks. The oracle is a balance in ``kv``, which deposits read and write without fencing."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from bench.etcd_cluster import EtcdCluster, missing
from gossamer import Agent, LeaseLost, Node, TaskContext, TaskFailed
from gossamer.blocking import BlockingTaskContext
from gossamer.sim import World

TTL_S = 12.0


def bank(node: Any, tokens: list[int]) -> Agent:
    agent = Agent("bank", max_concurrency=1)

    async def read(account: str) -> int:
        return await node.kv("accounts").get(account, 100)

    async def write(account: str, value: int) -> None:
        await node.kv("accounts").put(account, value)

    async def add(ctx: TaskContext, name: str = "", account: str = "ann", *, asks: bool = False) -> None:
        async with node.lock(account, TTL_S) as lease:
            tokens.append(lease.token)
            balance = await ctx.step(f"read{name}", read, account)
            await (ctx.ask("go?") if asks else ctx.sleep(2))
            lease.check()
            await ctx.step(f"write{name}", write, account, balance + 10)

    @agent.task("plain")
    async def plain(ctx: TaskContext) -> None:
        await add(ctx)
        await ctx.sleep(3)

    @agent.task("asking")
    async def asking(ctx: TaskContext) -> None:
        await add(ctx, asks=True)

    @agent.task("catching")
    async def catching(ctx: TaskContext) -> None:
        while True:
            with suppress(LeaseLost):
                await add(ctx)
                break
        await ctx.sleep(3)

    @agent.task("nested")
    async def nested(ctx: TaskContext) -> None:
        await ctx.step("outer", add, ctx)

    @agent.task("branches")
    async def branches(ctx: TaskContext) -> None:
        await asyncio.gather(add(ctx, "1"), add(ctx, "2"), add(ctx, "3", "bob"))

    @agent.task("rounds")
    async def rounds(ctx: TaskContext) -> None:
        for number in range(ctx.restored or 0, 2):
            await add(ctx, str(number))
            await ctx.checkpoint(number + 1)

    @agent.task("saving")
    async def saving(ctx: TaskContext) -> None:
        for number in range(ctx.restored or 0, 2):
            async with node.lock("ann", TTL_S):
                balance = await ctx.step(f"read{number}", read, "ann")
                await ctx.sleep(2)
                await ctx.step(f"write{number}", write, "ann", balance + 10)
                await ctx.checkpoint(number + 1)

    @agent.task("threaded")
    def threaded(ctx: BlockingTaskContext) -> None:
        with agent.node.lock("ann", TTL_S) as lease:
            tokens.append(lease.token)
            balance = ctx.step("read", read, "ann")
            ctx.ask("go?")
            ctx.step("write", lambda: agent.node.kv("accounts").put("ann", balance + 10, if_held=lease))

    return agent


DEPOSITS = {"plain": 1, "catching": 1, "nested": 1, "branches": 2, "rounds": 2, "saving": 2}


class Bank:
    """The office is the voter. Of the two other members, ``workers`` run the tasks."""

    def __init__(self, world: World[Any], workers: int) -> None:
        self.world = world
        self.tokens: list[int] = []
        self.office, *others = world.spawn(3)
        self.workers = others[:workers]
        self.do(self.office.node.voters.found("n1"))
        for worker in self.workers:
            self.offer(worker)
        world.run_for(1)

    def do(self, work: Any) -> Any:
        return self.world.run_in(self.office, work, 300)

    def offer(self, worker: Any) -> None:
        async def add() -> None:
            worker.node.add(bank(worker.node, self.tokens))

        self.world.run_in(worker, add())

    def restart(self, worker: Any) -> None:
        worker.restart()
        self.offer(worker)

    def submit(self, name: str) -> Any:
        return self.do(self.office.node.submit(name))

    def balance(self) -> int:
        return self.do(self.office.node.kv("accounts").get("ann", 100))


async def deposit_one(node: Any) -> None:
    async with node.lock("ann"):
        await node.kv("accounts").update("ann", lambda old: old + 1, 100)


@pytest.fixture
def one() -> Iterator[Bank]:
    with World(seed=1) as world:
        yield Bank(world, workers=1)


@pytest.mark.parametrize("seed", [21, 28, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(20))])
def test_no_deposit_is_lost_or_doubled_and_no_task_fails_while_workers_stop_and_crash(seed: int) -> None:
    rng = Random(seed)
    with World(seed=seed) as world:
        mesh = Bank(world, workers=2)
        names = rng.choices(sorted(DEPOSITS), k=4)
        tasks = [mesh.submit(name) for name in names]
        for fault in rng.sample(["stop", "stop", "crash", "crash"], 4):  # a third crash may fail a task
            world.run_for(rng.uniform(0.5, 3))
            worker = rng.choice(mesh.workers)
            getattr(worker, fault)()
            world.run_for(rng.uniform(0, 2))
            mesh.restart(worker)
        for task in tasks:
            mesh.do(task.result())
        assert mesh.balance() == 100 + 10 * sum(DEPOSITS[name] for name in names)


@pytest.mark.parametrize("name", sorted(DEPOSITS))
def test_after_another_holder_the_block_begins_anew(one: Bank, name: str) -> None:
    task = one.submit(name)
    one.world.run_for(1)
    one.workers[0].stop()
    one.do(deposit_one(one.office.node))
    one.restart(one.workers[0])
    if name == "catching":
        one.world.run_for(4)
        one.workers[0].stop()  # the replay has to catch the error again
        one.restart(one.workers[0])
    else:
        with pytest.raises(TaskFailed, match=r"LeaseLost.*--accept.*--from-step read") as failure:
            one.do(task.result())
        one.do(task.retry(from_step=re.findall(r"--from-step (\w+)", str(failure.value))[0]))
    one.do(task.result())
    assert one.balance() == 101 + 10 * DEPOSITS[name]


def test_an_expired_lease_continues_if_no_other_caller_has_asked(one: Bank) -> None:
    task = one.submit("plain")
    one.world.run_for(1)
    one.workers[0].stop()
    one.world.run_for(TTL_S + 2)
    assert one.do(one.office.node.lock("ann").holder()) is None
    one.restart(one.workers[0])
    one.do(task.result())
    first, replayed = one.tokens
    assert (replayed, one.balance()) == (first, 110)


def test_a_replay_passes_a_finished_block_while_another_caller_has_the_lock(one: Bank) -> None:
    task = one.submit("plain")
    one.world.run_for(3)
    one.workers[0].stop()
    lease = one.do(one.office.node.lock("ann", timeout=0).acquire())
    one.restart(one.workers[0])
    one.do(task.result())
    first, replayed = one.tokens
    assert replayed == first < lease.token


def test_a_task_that_waits_for_an_answer_keeps_its_lock_over_a_stop_until_it_is_canceled(one: Bank) -> None:
    task = one.submit("asking")
    one.world.run_for(1)
    rival = one.world.start_in(one.office, deposit_one(one.office.node))
    one.workers[0].stop()
    one.restart(one.workers[0])
    one.world.run_for(2 * TTL_S)
    assert not rival.done()
    one.do(task.cancel())
    one.world.run_until(rival.done, within=3)


def test_the_next_caller_waits_until_an_owner_that_is_cut_off_has_noticed_its_loss() -> None:
    with World(seed=1) as world:
        mesh = Bank(world, workers=2)
        task = mesh.submit("plain")
        world.run_for(1)
        owner = world.named(mesh.do(mesh.office.node.lock("ann").holder()).name)
        with world.partition([owner]):
            cut_at = world.now
            rival = world.start_in(mesh.office, deposit_one(mesh.office.node))
            world.run_until(rival.done, within=60)
            assert world.now - cut_at > TTL_S
            mesh.do(task.result())
            assert mesh.balance() == 111


async def move_twice(first: Any, second: Any, third: Any) -> None:
    """A task in a thread keeps its lease at the first move, and finds it broken after the second."""
    tokens: list[int] = []

    async def held_by(name: str) -> None:
        while (holder := await third.lock("ann").holder()) is None or holder.name != name:
            pass

    first.add(bank(first, tokens))
    task = await third.submit("threaded")
    async for event in task.events():
        if event.state == "waiting_input":
            break
    await first.stop()
    second.add(bank(second, tokens))
    await held_by(second.name)
    await second.stop()
    assert await third.lock("ann").evict(tokens[0])
    await deposit_one(third)
    await task.answer(True, question="go?")
    third.add(bank(third, tokens))
    with pytest.raises(TaskFailed, match="LeaseLost"):
        await task
    await task.retry(from_step="read")
    while (await task.refresh()).state != "waiting_input":
        pass
    await task.answer(True, question="go?")
    await task
    assert await third.kv("accounts").get("ann") == 111


@pytest.mark.services
@pytest.mark.skipif(bool(missing()), reason=missing())
async def test_a_lease_moves_with_its_task_on_etcd(tmp_path: Any) -> None:
    with EtcdCluster(tmp_path, 1) as cluster:
        await cluster.leader()
        url = f"etcd://{cluster.addresses[0]}"

        def node(name: str, bootstrap: Any = ()) -> Node:
            return Node(name, data=tmp_path / name, discovery=False, bootstrap=bootstrap, consensus=url)

        async with node("c") as third, node("a", third.addresses) as first, node("b", third.addresses) as second:
            await third.wait_for_members(3)
            await move_twice(first, second, third)
