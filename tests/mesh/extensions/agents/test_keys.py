"""Calls under an idempotency key: which provider gets them, and which answers it stores."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from contextlib import suppress
from random import Random

import pytest

from gossamer import Agent, BodyInvalid, MeshError, ProvidersBusy, RequestTimeout, RetryAfter, TaskContext
from gossamer.mesh.extensions.agents.call import NotRun
from gossamer.mesh.extensions.agents.wire import DRAIN
from gossamer.sim import World


@pytest.mark.parametrize("cause", ["full", "not run", "invalid"])
def test_a_refusal_is_not_the_answer_to_a_repeat(world: World, cause: str) -> None:
    here, there = world.spawn(2)
    agent, paid, is_refused = Agent("till"), list[int](), True

    @agent.capability("pay")
    async def pay(cents: int) -> int:
        if is_refused:
            raise NotRun("its server is away")
        paid.append(cents)
        return len(paid)

    there.node.add(agent)
    world.run_for(1.0)
    agent.max_concurrency = 0 if cause == "full" else None
    with pytest.raises(BodyInvalid if cause == "invalid" else ProvidersBusy):
        world.run(here.node.call("pay", {"cents": "five" if cause == "invalid" else 5}, key="order-1"))
    agent.max_concurrency, is_refused = None, False
    assert [world.run(here.node.call("pay", {"cents": 5}, key="order-1")) for _ in range(2)] == [1, 1]


def bank(name: str, charged: list[tuple[int, str]], seconds: float = 3, **options) -> Agent:
    agent = Agent("bank")

    @agent.capability("charge", **options)
    async def charge(order: int) -> str:
        charged.append((order, name))
        return await asyncio.sleep(seconds, name)

    return agent


@pytest.mark.parametrize("seed", range(6))
def test_a_key_runs_once_and_on_one_provider_whatever_their_state(seed: int) -> None:
    """The providers are full, not ready, rate limited and failing by turns."""
    rng = Random(seed)
    charged, asked = Counter[int](), defaultdict[int, set[int]](set)

    def flaky(number: int) -> Agent:
        agent = Agent("bank", max_concurrency=2)

        @agent.ready
        async def is_ready() -> bool:
            return rng.random() < 0.7

        @agent.capability("charge")
        async def charge(order: int) -> None:
            asked[order].add(number)
            if rng.random() < 0.5:
                raise rng.choice([OSError("no network"), RetryAfter(2, shared=True)])
            charged[order] += 1
            await asyncio.sleep(3)

        return agent

    async def pay(node, order: int) -> None:
        while True:
            with suppress(MeshError):
                return await node.call("charge", order, key=f"order-{order}", timeout=rng.choice([1, 10]))
            await asyncio.sleep(rng.random() * 2)

    shop = Agent("shop")

    @shop.task("order")
    async def order(ctx: TaskContext, number: int) -> None:
        options = ctx.options(retry_for=500, backoff=0.1)
        await options.step("pay", shop.node.call, "charge", number, key=f"order-{number}", timeout=2)

    async def pay_all() -> None:
        tasks = [await desk.node.submit("order", number) for number in range(8, 12)]
        await asyncio.gather(*(pay(desk.node, number) for number in range(8)), *(task.result() for task in tasks))

    with World(seed) as world:
        desk, *workers = world.spawn(rng.randint(3, 4))
        desk.node.add(shop)
        for number, worker in enumerate(workers):
            worker.node.add(flaky(number))
        world.run_for(3)
        world.run(pay_all(), within=550)
    assert charged == dict.fromkeys(range(12), 1)
    assert {len(providers) for providers in asked.values()} == {1}
    assert len(set.union(*asked.values())) > 1


def test_every_caller_selects_the_same_provider(world: World) -> None:
    hosts = world.spawn(3)
    for host in hosts:
        host.node.add(bank(host.name, [], seconds=0))
    world.run_for(3)
    for order in range(8):
        assert len({world.run(host.node.call("charge", order, key=f"order-{order}")) for host in hosts}) == 1


@pytest.mark.parametrize("event", ["kill", "stop", "drain"])
def test_new_keys_go_to_the_providers_that_remain(world: World, event: str) -> None:
    desk, leaving, staying = world.spawn(3)
    for host in (leaving, staying):
        host.node.add(bank(host.name, [], seconds=0))
    world.run_for(3)
    if event == "kill":
        leaving.kill()
    else:
        world.run(leaving.node.stop() if event == "stop" else desk.node.request(leaving.node.id, DRAIN, True))
    world.run_for(0.1)
    calls = (desk.node.call("charge", order, key=f"order-{order}") for order in range(8))
    assert {world.run(call) for call in calls} == {staying.name}


def test_a_provider_that_drains_still_answers_a_repeat(world: World) -> None:
    desk, *workers = world.spawn(3)
    charged = list[tuple[int, str]]()
    for host in workers:
        host.node.add(bank(host.name, charged))
    world.run_for(3)
    with pytest.raises(RequestTimeout):
        world.run(desk.node.call("charge", 1, key="order-1", timeout=1))
    [(_, name)] = charged
    world.run(desk.node.request(name, DRAIN, True))
    world.run_for(1)
    assert world.run(desk.node.call("charge", 1, key="order-1")) == name
    assert charged == [(1, name)]


def test_an_idempotent_call_with_a_key_outlasts_the_crash_of_its_provider(world: World) -> None:
    desk, *workers = world.spawn(3)
    charged = list[tuple[int, str]]()
    for host in workers:
        host.node.add(bank(host.name, charged, idempotent=True))
    world.run_for(3)
    call = world.start_in(desk, desk.node.call("charge", 1, key="order-1"))
    world.run_until(lambda: charged, within=1)
    first, other = workers if charged[0][1] == workers[0].name else workers[::-1]
    first.kill()
    world.run_until(call.done, within=30)
    assert call.result() == other.name
