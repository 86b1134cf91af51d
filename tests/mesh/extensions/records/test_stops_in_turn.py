"""Keepers that stop without a replacement: their kept copies, and the stand-ins of the last disk."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from gossamer import Agent, KeepersUnreachable, MeshError, Node, NoQuorum, TaskContext
from gossamer.sim import SimNode, World
from tests.mesh.extensions.tasks.support import (
    SECRET,
    Shop,
    events_named,
    holders_of,
    result_of,
    start,
    submit,
    waiting_order,
)

OVERRIDDEN = "task.majority_overridden"


def spawn_workers(world: World, count: int, define: Any) -> list[SimNode]:
    """Members without a disk that run the tasks of ``define``."""

    def program(name: str, **options: Any) -> Node:
        node = Node(name, secret=SECRET, **options)
        define(node.add(Agent("worker")))
        return node

    workers = world.spawn(count, program=program, data=None)
    world.run_for(2.0)
    return workers


def stop_together(world: World, nodes: list[SimNode]) -> None:
    stops = [node.begin_stop() for node in nodes]
    world.run_until(lambda: all(stop.done() for stop in stops), 90)
    for node in nodes:
        node.exit()


class Instalments:
    """The task "pay": two questions, each followed by a ``once``. ``paid`` counts those outside of the mesh."""

    def __init__(self) -> None:
        self.paid: Counter[tuple[str, str]] = Counter()

    def __call__(self, agent: Agent) -> None:
        async def transfer(id: str, part: str) -> None:
            self.paid[id, part] += 1

        @agent.task("pay")
        async def pay(ctx: TaskContext) -> str:
            for part in ("first", "second"):
                await ctx.ask(f"{part}?")
                await ctx.once(part, transfer, ctx.id, part)
            return "paid"


async def approve_all(node: SimNode, id: str) -> str:
    task = node.node.task(id)
    while (await task.refresh()).state != "completed":
        if task.question:
            await task.answer(True)
        await asyncio.sleep(0.5)
    return await task


def test_the_newest_kept_copy_continues_once_the_last_keeper_is_retired(world: World) -> None:
    bank = Instalments()
    a, b, c = start(world, 3, bank)
    lost = c.node.id
    task = submit(world, b, "pay")
    world.run_until(lambda: task.question)
    a.stop()
    world.run(task.answer(True))
    world.run_until(lambda: bank.paid)
    b.stop()
    c.stop()

    a.restart()
    a.node.retire(lost)
    overridden = events_named([a], OVERRIDDEN)
    world.run_for(15.0)
    with pytest.raises(KeepersUnreachable):
        world.run(a.node.task(task.id).refresh())
    b.restart()
    on_b = events_named([b], OVERRIDDEN)
    world.run_for(15.0)
    assert [(event.task, event.retired) for event in overridden + on_b] == [(task.id, (lost,))]
    assert world.run_in(a, approve_all(a, task.id), 30) == "paid"
    assert [*bank.paid.values()] == [1, 1]


def test_kept_copies_on_both_sides_of_a_cut_wait(world: World) -> None:
    shop = Shop()
    a, b, c = start(world, 3, shop)
    lost = c.node.id
    task = waiting_order(world, a)
    stop_together(world, [a, b])
    c.stop()
    a.restart()
    b.restart()
    world.run_for(5.0)
    overridden = events_named([a, b], OVERRIDDEN)
    with world.partition([a], [b]):
        a.node.retire(lost)
        b.node.retire(lost)
        world.run_for(30.0)
        assert not overridden
    world.run_until(lambda: overridden, 60)
    world.run_for(5.0)
    assert world.run_in(a, approve_all(a, task.id), 30) == "pay"
    assert len(overridden) == shop.ran["pay"] == 1


@pytest.mark.parametrize("meanwhile", ["ended", "forgotten", "replaced"])
def test_a_kept_copy_goes_when_it_is_no_longer_needed(world: World, meanwhile: str) -> None:
    shop = Shop(keep=1.0 if meanwhile == "forgotten" else 3600.0)
    a, b = start(world, 2, shop)
    task = waiting_order(world, b)
    a.stop()
    if meanwhile == "replaced":
        world.spawn(2, secret=SECRET)
    else:
        world.run(task.answer(True))
    world.run_for(10.0)
    a.restart()
    world.run_for(5.0)
    assert a not in holders_of(world, task)
    assert shop.ran["step 0"] == 1


@pytest.mark.parametrize("disks", [1, 3])
@pytest.mark.parametrize("end", ["return", "return alone", "retire"])
def test_without_the_last_disks_steps_continue_and_decisions_wait(world: World, disks: int, end: str) -> None:
    shop = Shop()
    servers = start(world, disks, shop, workers=())
    workers = spawn_workers(world, 2, shop)
    asking = submit(world, servers[0], asks=True)
    running = submit(world, servers[0], steps=4)
    world.run_for(0.5)
    stop_together(world, servers)
    world.run_for(6.0)
    assert shop.ran == {f"step {number}": 1 for number in range(4)}
    with pytest.raises(NoQuorum, match="has left"):
        world.run(workers[0].node.task(asking.id).answer(True))
    assert not shop.ran["pay"]

    if end == "return alone":
        for worker in workers:
            worker.kill()
        workers = spawn_workers(world, 1, shop)
    for server in servers:
        if end == "retire":
            workers[0].node.retire(server.name)
        else:
            server.restart()
    world.run_for(5.0)
    if end != "retire":
        assert holders_of(world, asking) == servers
    world.run(workers[0].node.task(asking.id).answer(True))
    assert [result_of(world, workers[0], task) for task in (asking, running)] == ["pay", "pay"]
    assert shop.ran["pay"] == 2
    assert shop.ran["step 3"] == (2 if end == "return alone" else 1)


@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(3, 100))])
def test_no_order_of_stops_and_starts_loses_a_task_or_repeats_a_once(seed: int) -> None:
    """In the end all stop, and one disk is lost. Only a ``once`` that ran while that disk was alone may repeat."""
    rng = Random(seed)
    bank = Instalments()
    with World(seed) as world:
        servers = start(world, rng.choice([2, 3, 3, 4]), bank)
        workers = spawn_workers(world, rng.choice([0, 0, 2]), bank)
        lost = rng.choice(servers)
        lost_id = lost.node.id
        tasks = {key: submit(world, servers[0], "pay", key=key).id for key in "abcd"}
        world.run_for(1.0)
        may_repeat = set()

        for _ in range(rng.randrange(2, 9)):
            running = [server for server in servers if server.alive]
            chosen = rng.choice(servers)
            if not chosen.alive:
                chosen.restart()
            elif rng.random() < 0.3:
                stop_together(world, rng.sample(running, rng.randint(1, len(running))))
            else:
                chosen.stop()
            world.run_for(rng.choice([0.0, 0.1, 3.0, 15.0]))
            running = [server for server in servers if server.alive]
            if running and rng.random() < 0.6:
                node = rng.choice(running)
                paid_before = set(bank.paid)
                with suppress(MeshError):
                    task = submit(world, node, "pay", key=rng.choice("abcd"))
                    world.run(task.answer(True))
                world.run_for(12.0)
                if running == [lost]:
                    may_repeat |= bank.paid.keys() - paid_before
        assert set(bank.paid.values()) <= {1}

        for node in rng.sample(servers + workers, len(servers + workers)):
            if node.alive:
                node.stop()
        servers.remove(lost)
        rng.shuffle(servers)
        for server in servers:
            server.restart()
            world.run_for(rng.choice([0.0, 3.0, 15.0]))
        world.run_for(3.0)
        servers[0].node.retire(lost_id)
        world.run_for(20.0)
        for id in tasks.values():
            assert world.run_in(servers[0], approve_all(servers[0], id), 100) == "paid"
        assert len(bank.paid) == 2 * len(tasks)
        assert {once for once, count in bank.paid.items() if count > 1} <= may_repeat


@pytest.mark.parametrize("has_time", [True, False])
def test_a_stop_restores_all_copies_of_finished_tasks_or_reports_the_rest(
    world: World, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, has_time: bool
) -> None:
    # Small pages and slow links stand for a long history.
    monkeypatch.setattr("gossamer.mesh.extensions.records.index.PAGE", 1)
    if not has_time:
        monkeypatch.setattr("gossamer.mesh.core.node.HAND_OVER_S", 1.0)
    leaving, *others = start(world, 3, Shop())
    tasks = [submit(world, leaving) for _ in range(30)]
    (spare,) = world.spawn(1, secret=SECRET)
    world.run_for(3.0)
    world.latency(0.001, least=0.1)
    leaving.stop()
    for keeper in others:
        keeper.kill()
    world.run_for(5.0)
    assert (len(world.run(spare.node.tasks())) == len(tasks)) == has_time
    assert ("finished tasks have too few replicas" in caplog.text) != has_time
