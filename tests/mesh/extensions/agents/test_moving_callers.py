"""The idempotency keys of tasks and clients, which repeat a call through another node, and those of streams."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from gossamer import Agent, AnswerLost, Client, Message, Request, TaskContext
from gossamer.mesh.messaging.calls import idempotency
from gossamer.mesh.messaging.calls.idempotency import IdempotencyTable
from gossamer.mesh.messaging.content.metadata import Context, KeyScope, read_about
from gossamer.mesh.messaging.content.received import enter_key_scope
from gossamer.mesh.trust.statements import Grant, Privacy
from gossamer.sim import World
from gossamer.sim.node import SECRET, SimNode
from gossamer.transport.identity import NodeId
from tests.sim.scenarios.private import grant, sign
from tests.sim.scenarios.rights import invited

CHARGE_S = 8


def open_bank(host: SimNode, charged: list[int], seconds: float = CHARGE_S) -> None:
    """Let ``host`` charge orders by call, request and message. The receipt is the number of charges so far."""
    agent = Agent("bank")

    @agent.capability("charge")
    async def charge(order: int) -> int:
        charged.append(order)
        return await asyncio.sleep(seconds, len(charged))

    async def handle(received: Request[int] | Message[int]) -> int:
        return await charge(received.body)

    host.node.add(agent)
    host.node.on("charge")(handle)
    host.node.on_message(handle)


def shop(host: SimNode, way: str, began: list[SimNode]) -> Agent:
    agent = Agent("shop")

    async def pay(order: int) -> Any:
        began.append(host)
        if way == "call":
            return await agent.node.call("charge", order, key="order")
        if way == "request":
            return await agent.node.request("bank", "charge", order, key="order", timeout=30)
        await agent.node.send("bank", order, key="order", ack=True)
        return 1

    def pay_in_thread(order: int) -> Any:
        began.append(host)
        return agent.node.call("charge", order, key="order")

    @agent.task("order")
    async def order(ctx: TaskContext, number: int) -> Any:
        return await ctx.options(retry_for=200).step("pay", pay_in_thread if way == "thread" else pay, number)

    return agent


@pytest.mark.parametrize("is_invited", [False, True])
@pytest.mark.parametrize("seed", range(8))
def test_a_task_that_moves_during_a_keyed_step_charges_once(seed: int, is_invited: bool) -> None:
    way = ("call", "request", "message", "thread")[seed % 4]
    names, charged, began = ["bank", "desk", "one", "two"], list[int](), list[SimNode]()
    with World(seed) as world:
        hosts = invited(world, **dict.fromkeys(names, "writer")) if is_invited else world.spawn(names=names)
        bank, desk, *workers = hosts
        open_bank(bank, charged)
        for worker in workers:
            worker.node.add(shop(worker, way, began))
        world.run_for(3)
        task = world.run(desk.node.submit("order", 7))
        world.run_until(lambda: charged, within=10)
        # The next owner finds the charge under way, or its stored answer.
        world.run_for(Random(seed).uniform(0, 1) if seed < 4 else CHARGE_S - 0.1)
        began[0].kill()
        assert world.run(task.result(), within=200) == 1
    assert set(began) == set(workers)
    assert charged == [7]


def test_a_task_shares_its_keys_with_its_own_node_only(world: World) -> None:
    bank, one, two = world.spawn(names=["bank", "one", "two"])
    open_bank(bank, [], seconds=0)
    one.node.add(shop(one, "call", []))
    world.run_for(3)
    assert [world.run(world.run(two.node.submit("order", 7)).result()) for _ in range(2)] == [1, 1]
    assert [world.run(host.node.call("charge", 7, key="order")) for host in (one, two)] == [1, 2]


async def request_as_task(host: SimNode, task: bytes, namespace: str = "default") -> Any:
    enter_key_scope(task, namespace)
    return await host.node.request("bank", "charge", 7, key="order")


def test_the_keys_of_a_task_outlast_a_restart_of_the_receiver(world: World) -> None:
    bank, one, two, three = world.spawn(names=["bank", "one", "two", "three"])
    charged = list[int]()
    open_bank(bank, charged, seconds=0)
    world.run_for(3)
    assert world.run_in(one, request_as_task(one, b"first")) == 1
    bank.kill()
    bank.restart()
    world.run_for(10)
    open_bank(bank, charged, seconds=0)
    assert world.run_in(two, request_as_task(two, b"first")) == 1
    assert world.run_in(three, request_as_task(three, b"second")) == 2


@pytest.mark.parametrize(("days", "charges"), [(0.01, [7]), (6.9, [7]), (7.1, [7, 7])])
def test_a_task_that_loses_power_during_its_call_finds_the_answer_for_a_week(days: float, charges: list[int]) -> None:
    store = Agent("shop")

    @store.task("order")
    async def order(ctx: TaskContext) -> Any:
        return await ctx.step("pay", store.node.call, "charge", 7, key=ctx.id)

    with World(seed=1, skip_idle=True) as world:
        bank, worker = world.spawn(names=["bank", "worker"])
        charged = list[int]()
        open_bank(bank, charged)
        worker.node.add(store)
        world.run_for(3)
        task_id = world.run(worker.node.submit("order")).id
        world.run_for(2)
        worker.crash()
        world.run_for(700)
        bank.crash()
        world.run_for(days * 86_400)
        bank.restart()
        open_bank(bank, charged)
        worker.restart()
        world.run_for(10)
        worker.node.add(store)
        world.run_for(60)
        assert world.run(worker.node.task(task_id).result()) == len(charges)
        assert charged == charges


def test_the_answers_of_tasks_and_of_others_do_not_evict_each_other(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotency, "ANSWERS_MAX", 8)
    table, sender = IdempotencyTable(), NodeId(bytes(32))
    scopes = {"task": KeyScope(bytes(16), is_task=True), "client": KeyScope(b"\1" * 16), "node": None}
    slots = [(sender, kind, str(number)) for kind in ("node", "task", "client") for number in range(6)]
    for slot in slots:
        table.begin(slot, scopes[slot[1]])
        table.keep(slot, b"paid", 0)
        table.end(slot)

    def kept(now: int) -> list[Any]:
        return [slot for slot in slots if table.answer(slot, now)]

    assert kept(0) == slots[8:12] + slots[14:]
    assert kept(idempotency.WINDOW_NS) == slots[8:12]
    assert kept(idempotency.TASK_WINDOW_NS) == []


def test_only_a_node_that_could_run_a_task_gets_its_answers(world: World) -> None:
    bank, one, two, outsider, reader = invited(
        world, bank="writer", one="writer", two="writer", outsider="writer", reader="reader"
    )
    open_bank(bank, [], seconds=0)
    world.run_for(3)
    sign(world, bank, grant("one"), grant("two"), Privacy("hr"), Grant("reader", "capability", "charge", "write", 1))
    world.run_for(3)
    answers = [world.run_in(host, request_as_task(host, b"task", "hr")) for host in (one, two, outsider)]
    assert answers == [1, 1, 2]
    assert [world.run_in(host, request_as_task(host, b"task")) for host in (bank, two, reader)] == [3, 3, 4]


def test_a_scope_that_a_handler_has_passed_on_is_ignored() -> None:
    """A node of 0.8 passed on the entries that it did not know, and its stored messages may still arrive."""
    scope = KeyScope(bytes(16))
    assert read_about(Context(key="order", scope=scope).about).scope == scope
    assert read_about(Context(on_behalf_of=(NodeId(bytes(32)),), key="order", scope=scope).about).scope is None


def test_scopes_do_not_raise_the_share_of_a_sender(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotency, "ANSWERS_MAX", 8)
    table, first, second = IdempotencyTable(), NodeId(bytes(32)), NodeId(b"\1" * 32)
    keys = [("charge", str(number), KeyScope(number.to_bytes(16)), 0) for number in range(20)]
    for key in keys:
        slot = table.slot_of(first, *key)
        table.begin(slot, key[2])
        table.keep(slot, b"paid", 0)
        table.end(slot)
    assert [table.slot_of(second, *key)[0] for key in keys] == [second] * 16 + [first] * 4


@pytest.mark.parametrize("is_invited", [False, True])
def test_a_client_that_repeats_a_call_through_another_member_charges_once(world: World, is_invited: bool) -> None:
    names, charged = ["bank", "one", "two"], list[int]()
    bank, one, two = invited(world, **dict.fromkeys(names, "writer")) if is_invited else world.spawn(names=names)
    open_bank(bank, charged)
    world.run_for(3)

    def client_of(member: SimNode, name: str) -> SimNode:
        entry = {"invite": world.invite(name)} if is_invited else {"secret": SECRET}
        return world.spawn(names=[name], program=lambda _, env, data: Client(member.node.addresses, env=env, **entry))[
            0
        ]

    async def pay(client: Client) -> Any:
        with suppress(AnswerLost):
            await client.call("charge", 7, key="order")
            pytest.fail("its member has not failed")
        return await client.call("charge", 7, key="order")

    ann = client_of(one, "ann")
    paying = world.start_in(ann, pay(ann.node))
    world.run_until(lambda: charged, within=10)
    one.kill()
    world.run_until(paying.done, within=60)
    assert (paying.result(), charged) == (1, [7])
    ben = client_of(two, "ben")
    assert world.run_in(ben, ben.node.call("charge", 8, key="order")) == 2


def test_a_key_selects_the_provider_of_a_stream_but_stores_no_items(world: World) -> None:
    desk, *workers = world.spawn(3)
    ran = list[str]()

    def printer(name: str) -> Agent:
        agent = Agent("printer")

        @agent.capability("print")
        async def pages() -> AsyncIterator[str]:
            ran.append(name)
            yield name

        return agent

    async def read_all() -> list[str]:
        return [page for key in "abcdefgh" async for page in desk.node.call("print", key=key, stream=True)]

    for host in workers:
        host.node.add(printer(host.name))
    world.run_for(3)
    first = world.run_in(desk, read_all())
    assert set(first) == {host.name for host in workers}
    assert world.run_in(desk, read_all()) == first
    assert ran == first * 2
    workers[0].kill()
    world.run_for(0.1)
    assert world.run_in(desk, read_all()) == [workers[1].name] * 8
