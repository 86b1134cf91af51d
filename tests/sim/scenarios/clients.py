"""Clients submit, follow and answer tasks while the members that they use are killed, frozen, cut off and stopped."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from typing import Any

from gossamer.mesh.client import Client
from gossamer.mesh.control.server.extension import ClientsExtension
from gossamer.mesh.extensions.agents.agent import Agent
from gossamer.mesh.extensions.tasks.execution.context import TaskContext
from gossamer.mesh.extensions.tasks.journal.errors import Uncertain
from gossamer.mesh.node import Node
from gossamer.sim.base.faults import Fault
from gossamer.sim.base.verdict import Violated
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World

SECRET = "the secret of a world"
ORDERS = 5  # per client
ROUNDS = 4  # of faults
PAID: Counter[str] = Counter()  # by order
TASKS: dict[str, set[str]] = {}  # the ids of the tasks that began, by order


def shop(name: str, **options: Any) -> Node:
    agent = Agent("shop")

    async def pay(order: str) -> None:
        PAID[order] += 1

    @agent.task("order")
    async def order(ctx: TaskContext, order: str, ref: str) -> list[Any]:
        TASKS.setdefault(order, set()).add(ctx.id)
        await ctx.sleep(1.0)
        amount = await ctx.ask("how much?", returns=int)
        with suppress(Uncertain):
            await ctx.once("pay", pay, order)
        return [order, amount, ref * 3000]  # too large for one entry

    @agent.capability("double", idempotent=True)
    async def double(number: int) -> int:
        await asyncio.sleep(0.3)
        return 2 * number

    node = Node(name, secret=SECRET, **options)
    node.add(agent)
    return node


@scenario(nodes=5, program=shop, seeds=range(20))
def clients(world: World) -> None:
    """While one member at a time fails, no call of a client raises: each submit makes one task, each event is seen once
    and in order, and results and blobs are whole. No client becomes a member."""
    PAID.clear()
    TASKS.clear()
    members = [*world.nodes]
    rng = world.seed.stream("story")
    world.run_until(lambda: all(len(member.node.agents()) == len(members) for member in members))

    def program(name: str, env: Any, data: Any) -> Client:
        return Client(members[0].node.addresses, secret=SECRET, name=name, env=env, timeout=30.0)

    async def buy(client: Client, order: str, amount: int) -> None:
        data = order.encode() * 100_000
        ref = await client.blobs.put(data, 3)
        task = await client.submit("order", {"order": order, "ref": str(ref)})
        numbers = []
        async for event in task.events():
            numbers.append(event.seq)
            if event.question and event.state == "waiting_input" and task.question:
                await task.answer(await client.call("double", amount))
        if numbers != [*range(1, len(numbers) + 1)]:
            raise Violated(f"the events of {order} had the numbers {numbers}")
        if await client.task(task.id) != [order, 2 * amount, str(ref) * 3000] or await client.blobs.get(ref) != data:
            raise Violated(f"{order} has another result, or its blob other bytes")
        if TASKS[order] != {task.id} or PAID[order] > 1:
            raise Violated(f"{order} became the tasks {TASKS[order]}, and was paid {PAID[order]} times")

    async def shop_at(client: Client, name: str) -> None:
        for number in range(ORDERS):
            await buy(client, f"{name}/{number}", number)

    users = world.spawn(names=["ann", "ben", "cal"], program=program)
    buying = [world.start_in(user, shop_at(user.node, user.name)) for user in users]
    for _ in range(ROUNDS):
        world.run_for(rng.choice([0.001, 0.01, 0.05, 1.0]) * (1 + rng.random()))
        victim = rng.choice([member for member in members if _has_clients(member.node)] or members)
        fault: Fault | None = None
        match rng.choice(["kill", "freeze", "cut", "stop"]):
            case "kill":
                fault = victim.kill()
            case "freeze":
                fault = victim.pause()
            case "cut":
                fault = world.partition([victim])
            case _:
                victim.stop()
        world.run_for(rng.choice([1.0, 8.0]))
        if fault is None:
            victim.restart()
        else:
            fault.remove()
        world.run_until(lambda: all(_sees(member, len(members)) for member in members), within=30.0)
    world.run_until(lambda: all(task.done() for task in buying), within=180.0)
    listed = {member.name for node in members for member in node.node.members()}
    strangers = listed - {member.name for member in members}
    if strangers:
        raise Violated(f"{strangers} became members")
    world.found(f"{len(TASKS)} orders, {sum(PAID.values())} paid")


def _has_clients(node: Node) -> bool:
    return bool(ClientsExtension.of(node).context.metrics.values().get("clients"))


def _sees(member: Any, count: int) -> bool:
    return bool(member.answers and sum(other.state == "alive" for other in member.node.members()) == count)
