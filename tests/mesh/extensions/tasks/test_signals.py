"""Signals: each one is received once and in order, whenever it comes and whatever happens to the task."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from gossamer import (
    AccessDenied,
    Agent,
    Client,
    Fatal,
    Node,
    SignalsFull,
    TaskContext,
    TaskOver,
    UnfitValue,
)
from gossamer.sim import World, survives
from tests.mesh.extensions.tasks.support import SECRET, result_of, start, submit
from tests.mesh.extensions.tasks.test_second_runs import Program, same
from tests.mesh.extensions.tasks.test_threads import NEVER_S

COUNT = 8


def check_generated_receiver(seed: int) -> None:
    """The seed draws how each signal is received, where the task saves or fails, and what happens to its nodes."""
    rng = Random(seed)
    styles = rng.choices(["plain", "timeout", "wait_for", "step", "beside a checkpoint"], k=COUNT)
    saves = {number for number in range(COUNT) if rng.random() < 0.4}
    failures = {rng.randrange(COUNT): ConnectionError, rng.randrange(COUNT): Fatal}
    failed_steps = set()

    async def receive_in_step(ctx: TaskContext) -> int:
        value = await ctx.receive("item")
        if value not in failed_steps:
            failed_steps.add(value)
            raise ConnectionError
        return value

    async def receive(ctx: TaskContext, got: list[int]) -> int:
        match styles[len(got)]:
            case "timeout":
                return await ctx.receive("item", timeout=0.7)
            case "wait_for":
                return await asyncio.wait_for(ctx.receive("item"), 0.7)
            case "step":
                return await ctx.step(f"item {len(got)}", receive_in_step, ctx)
            case "beside a checkpoint":
                value, _ = await asyncio.gather(ctx.receive("item"), ctx.checkpoint(got))
                return value
        return await ctx.receive("item", returns=int)

    async def collect(ctx: TaskContext) -> list[Any]:
        header = await ctx.receive("item")
        got = ctx.restored or []
        while len(got) < COUNT:
            with suppress(TimeoutError):
                got.append(await receive(ctx, got))
                if len(got) in failures:
                    raise failures.pop(len(got))
                if len(got) in saves:
                    await ctx.checkpoint(got)
        return [header, *got]

    with World(seed) as world:
        sender, *workers = start(world, 3, lambda agent: agent.task("collect")(collect), workers={"n2", "n3"})
        task = submit(world, sender, "collect")
        for number in range(COUNT + 1):
            for _ in range(rng.choice([1, 2])):
                world.run(task.signal("item", number, key=str(number)))
            world.run_for(rng.choice([0.0, 0.003, 0.69, 2.0]))
            victim = rng.choice(workers)
            match rng.choice(["kill", "cut", "retry", "retry", "none"]):
                case "kill":
                    victim.kill()
                    victim.restart()
                    world.run_for(1.0)
                case "cut":
                    with world.partition([victim]):
                        world.run_for(rng.choice([2.0, 10.0, 45.0]))
                case "retry":
                    with suppress(TaskOver):
                        world.run(task.retry())
        for _ in range(3):
            world.run_until(lambda: task.status.is_over, within=120.0)
            with suppress(TaskOver):
                world.run(task.retry())
        assert result_of(world, sender, task) == [*range(COUNT + 1)]


@pytest.mark.parametrize("seed", range(2))
def test_signals_are_received_once_and_in_order(seed: int) -> None:
    check_generated_receiver(seed)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(2, 120))
def test_signals_are_received_once_and_in_order_for_many_seeds(seed: int) -> None:
    check_generated_receiver(seed)


async def ship(ctx: TaskContext) -> int:
    return await ctx.receive("shipped", returns=int)


def test_an_early_signal_of_another_type_is_dropped_and_reported(world: World) -> None:
    program = Program(world, ship, delay=5)
    for value in ("seven", 7):
        world.run(program.task.signal("shipped", value))
    assert program.result() == 7
    timeline = world.run(program.task.refresh()).timeline
    assert [line.outcome for line in timeline if line.kind == "signal"] == ["rejected", "completed"]
    with pytest.raises(TaskOver):
        world.run(program.task.signal("shipped", 8))


def test_a_waiting_task_gives_its_reason_and_refuses_another_type(world: World) -> None:
    task = Program(world, ship).task
    world.run_until(lambda: task.reason == "it waits for the signal 'shipped'")
    with pytest.raises(UnfitValue, match="another type"):
        world.run(task.signal("shipped", "seven"))
    with pytest.raises(ValueError, match=r"signal name"):
        world.run(task.signal(""))


@pytest.mark.parametrize("is_sent", [False, True])
def test_a_wait_and_its_deadline_outlast_an_orderly_restart(world: World, is_sent: bool) -> None:
    async def wait(ctx: TaskContext) -> Any:
        with suppress(TimeoutError):
            return await ctx.receive("go", timeout=100)

    program = Program(world, wait)
    world.run_for(60.0)
    program.node.stop()
    program.node.restart()
    world.run_for(5.0)
    if is_sent:
        world.run(program.task.signal("go", "sent"))
        assert program.result() == "sent" and world.now < 75
    else:
        assert program.result() is None and 100 < world.now < 110


def test_a_cancelled_call_loses_no_signal() -> None:
    async def race(ctx: TaskContext) -> list[int]:
        await ctx.sleep(5)
        loser = asyncio.ensure_future(ctx.receive("item"))
        await asyncio.sleep(0.05)  # its entry is on the way to the keepers
        assert loser.cancel()
        await asyncio.wait([loser])
        return await asyncio.gather(ctx.receive("item"), ctx.receive("item"))

    with World(order="fifo") as world:  # as in asyncio, the branches of ``gather`` start in their order
        node, *_ = start(world, 3, lambda agent: agent.task("race")(race))
        task = submit(world, node, "race")
        for number in (1, 2):
            world.run(task.signal("item", number))
        world.latency(0.1)
        assert result_of(world, node, task) == [1, 2]


def test_a_retry_from_a_step_receives_the_later_signals_again(world: World) -> None:
    async def job(ctx: TaskContext) -> list[int]:
        found = [await ctx.receive("item"), await ctx.step("work", same, ctx.attempt), await ctx.receive("item")]
        if ctx.attempt == 1:
            raise Fatal("down")
        return found

    program = Program(world, job)
    for value in "abc":
        world.run(program.task.signal("item", value))
    program.fails("down")
    world.run(program.task.retry(from_step="work"))
    assert program.result() == ["a", 2, "b"]


def test_a_full_inbox_refuses_callers_and_holds_a_parent_back(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.mesh.extensions.tasks.journal.inbox.QUEUED_MAX", 2)

    async def kid(ctx: TaskContext) -> list[int]:
        await ctx.sleep(20)
        return [len(await ctx.receive("item")) for _ in range(4)]

    async def parent(ctx: TaskContext) -> list[int]:
        child = await ctx.submit("kid")
        for size in (1, 200_000, 3, 4):
            await child.signal("item", bytes(size))
        return await child

    program = Program(world, parent, kid)
    program.restart(5.0)
    (child,) = world.run(program.task.refresh()).children
    with pytest.raises(SignalsFull, match="has 2 signals"):
        world.run(program.node.node.task(child.id).signal("other"))
    assert program.result() == [1, 200_000, 3, 4]


def test_a_client_sends_signals(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.mesh.extensions.tasks.journal.inbox.QUEUED_MAX", 1)
    program = Program(world, ship, delay=10)
    addresses = program.node.node.addresses
    (client,) = world.spawn(1, program=lambda name, env, data: Client(addresses, secret=SECRET, name=name, env=env))
    task = client.node.task(program.id)
    world.run_in(client, task.signal("shipped", 7))
    with pytest.raises(SignalsFull):
        world.run_in(client, task.signal("shipped", 8))
    assert world.run_in(client, task.result(firm=True)) == 7


def test_the_right_to_the_root_covers_signals_and_the_questions_of_children() -> None:
    agent = Agent("shop")

    @agent.task("pack")
    async def pack(ctx: TaskContext) -> str:
        return await ctx.ask("size?")

    @agent.task("order")
    async def order(ctx: TaskContext) -> list[str]:
        return [await (await ctx.submit(pack)), await ctx.receive("shipped")]

    with World(1, invited=True) as world:
        (writer,) = world.spawn(1)
        (reader,) = world.spawn(1, role="reader")
        writer.node.add(agent)
        world.run_for(3.0)
        task = reader.node.task(submit(world, writer).id)
        world.run_for(1.0)
        for command in (task.signal("shipped", "denied"), task.answer("denied")):
            with pytest.raises(AccessDenied):
                world.run_in(reader, command)
        world.grant(reader.name, "task", "order", at=writer)
        world.run_for(3.0)
        world.run_in(reader, task.signal("shipped", "A17"))
        world.run_in(reader, task.answer("M"))
        assert result_of(world, writer, task) == ["M", "A17"]


def test_plain_tasks_and_the_blocking_form_use_signals() -> None:
    agent = Agent("worker")

    @agent.task("double")
    def double(ctx: TaskContext) -> int:
        return 2 * ctx.receive("number", returns=int)

    @agent.task("pass on")
    def pass_on(ctx: TaskContext) -> int:
        child = ctx.submit(double)
        child.signal("number", ctx.receive("number"))
        return child.result()

    with Node(listen="127.0.0.1:0", discovery=False) as node:
        node.add(agent)
        task = node.submit(pass_on)
        task.signal("number", 21)
        assert task.result(NEVER_S) == 42


def test_survives_sends_signals() -> None:
    found = survives(Agent("shop").task("ship")(ship), signals=[("shipped", 7)], faults=["kill"])
    assert found.result == 7 and found.kills >= 2


@pytest.mark.parametrize(("sent_s", "expected"), [(30, ["paid"]), (90, ["expired", "paid"])])
def test_the_time_of_sending_decides_a_timeout_while_the_worker_is_off(world: World, sent_s: int, expected) -> None:
    def define(agent: Agent) -> None:
        @agent.task("order")
        async def order(ctx: TaskContext) -> list[str]:
            try:
                return [await ctx.receive("payment", timeout=60)]
            except TimeoutError:
                return ["expired", await ctx.receive("payment", timeout=60)]

    workers: set[str] = set()
    desk, _, worker = start(world, 3, define, workers)
    workers.add(worker.name)
    worker.stop()
    worker.restart()
    task = submit(world, desk)
    world.run_until(lambda: task.state == "scheduled", within=30)
    worker.stop()
    world.run_for(sent_s)
    world.run_in(desk, task.signal("payment", "paid"))
    world.run_for(100)
    worker.restart()
    assert result_of(world, desk, task) == expected
