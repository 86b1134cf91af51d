"""Apps with a mesh: on hosts, and with ``spawn(program=)``."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

from gossamer import Agent, Node, Request, TaskContext
from gossamer.sim import World, everybody_sees_everybody
from tests.sim.planted.support import OUTAGES, SECRET, Check, Database, are_unique, planted, repeat

NAMES = ("a", "b", "c")
Action = Callable[[Node], Awaitable[object]]


def host_all(world: World, action: Action) -> None:
    async def main(name: str) -> None:
        async with Node(name, secret=SECRET, data="data") as node:
            await repeat(partial(action, node))

    for name in NAMES:
        world.host(name, partial(main, name))
    world.run_until(everybody_sees_everybody)


def spawn_all(world: World, set_up: Callable[[Node, Agent], object], action: Action) -> None:
    """The node "c" is the user of the others."""

    def program(name: str, **options: Any) -> Node:
        node = Node(name, **options)
        agent = Agent("user" if name == "c" else "service")

        async def act() -> None:
            with suppress(*OUTAGES):
                await action(node)

        if name == "c":
            agent.every(1.0)(act)
        else:
            set_up(node, agent)
        node.add(agent)
        return node

    world.spawn(names=NAMES, program=program)
    world.run_until(everybody_sees_everybody)


def has_lost_a_disk(world: World) -> bool:
    """An app with one copy of its data promises nothing then."""
    return bool(world.damage.lost_epochs or world.damage.rotted)


@planted
def lock_without_fencing(world: World, fixed: bool) -> Check:
    """The holder of a lock, with the default lease of 30 s, writes without its token."""
    database = Database(token=0)
    numbers: list[int] = []

    def read(token: int) -> int:
        database["token"] = max(database["token"], token)
        return len(numbers)

    def write(number: int, token: int) -> None:
        if not fixed or token >= database["token"]:
            numbers.append(number)

    async def issue(node: Node) -> None:
        async with node.lock("numbers") as lease:
            number = await database.run(read, lease.token)
            await database.run(write, number, lease.token)

    host_all(world, issue)
    world.run_in(world.nodes[0], world.nodes[0].node.voters.found(*NAMES))
    return lambda: are_unique(numbers)


@planted
def leader_by_membership(world: World, fixed: bool) -> Check:
    """The first member that seems alive sends each report, so both sides of a split do."""
    claims = Database()
    sent: list[int] = []

    async def report(node: Node) -> None:
        if node.name == min(member.name for member in node.members() if member.state == "alive"):
            reports = node.set("reports")
            number = len(reports)
            reports.add(number)
            attempt = uuid.uuid4()
            if not fixed or await claims.run(claims.setdefault, str(number), attempt) == attempt:
                sent.append(number)

    host_all(world, report)
    return lambda: are_unique(sent)


@planted
def put_without_a_version(world: World, fixed: bool) -> Check:
    """A number is read from ``kv`` and written back without a condition."""
    numbers: list[int] = []

    async def take(node: Node) -> None:
        keys = node.kv("numbers")
        entry = await keys.entry("last")
        number, version = (entry.value + 1, entry.version) if entry else (1, 0)
        await keys.put("last", number, if_version=version if fixed else None)
        numbers.append(number)

    host_all(world, take)
    world.run_in(world.nodes[0], world.nodes[0].node.voters.found(*NAMES))
    return lambda: are_unique(numbers)


@planted
def list_in_a_register(world: World, fixed: bool) -> Check:
    """A cart is one value, so concurrent additions replace each other."""
    seen: dict[Node, set[str]] = {}
    vanished: set[str] = set()

    async def add(node: Node) -> None:
        items = set(node.set("cart") if fixed else node.register("cart").value or ())
        vanished.update(seen.get(node, set()) - items)
        seen[node] = items
        item = uuid.uuid4().hex
        if fixed:
            node.set("cart").add(item)
        else:
            node.register("cart").set(sorted({*items, item}))

    host_all(world, add)
    return lambda: not vanished or has_lost_a_disk(world)


@planted
def answer_before_the_flush(world: World, fixed: bool) -> Check:
    """A ticket is handed out before its number is on disk."""
    tickets: list[int] = []

    def set_up(node: Node, agent: Agent) -> None:
        @node.on("take")
        async def take(request: Request[None]) -> int:
            node.counter("tickets").increment()
            number = node.counter("tickets").value
            if fixed:
                await node.space().flush()
            return number

    async def take(node: Node) -> None:
        tickets.append(await node.request("a", "take", None, timeout=2.0))

    spawn_all(world, set_up, take)
    return lambda: are_unique(tickets) or has_lost_a_disk(world)


@planted
def payment_in_a_step(world: World, fixed: bool) -> Check:
    """A step pays without an idempotency key, and runs again after a crash."""
    payments = Database()

    def set_up(node: Node, agent: Agent) -> None:
        async def pay(order: str) -> None:
            await payments.run(payments.setdefault, order if fixed else uuid.uuid4().hex, order)

        @agent.task("order")
        async def order(ctx: TaskContext) -> None:
            await ctx.step("pay", pay, ctx.id)

    async def submit(node: Node) -> None:
        if len(payments) < 8:
            await node.submit("order")

    spawn_all(world, set_up, submit)
    return lambda: are_unique([*payments.values()])


@planted
def index_beside_the_record(world: World, fixed: bool) -> Check:
    """A record and its index are two writes to the node's store."""
    dangling: list[str] = []

    def set_up(node: Node, agent: Agent) -> None:
        lock = asyncio.Lock()

        @node.on("save")
        async def save(request: Request[str]) -> None:
            store = node.store("orders")
            async with lock:
                if (latest := await store.get("latest")) and not await store.get(latest):
                    dangling.append(latest)
                if fixed:
                    await store.update({"latest": request.body, request.body: "open"})
                else:
                    await store.put("latest", request.body)
                    await store.put(request.body, "open")

    spawn_all(world, set_up, lambda node: node.request("a", "save", uuid.uuid4().hex, timeout=2.0))
    return lambda: not dangling or has_lost_a_disk(world)
