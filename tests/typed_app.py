"""A shop as a user writes it. ``test_user_types.py`` checks its types; it does not run.

Each checker must report the lines that end with the comment "mistake", and no others.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, assert_type, cast

from gossamer import Agent, BlockingNode, Client, Lock, Node, Request, Store, Subscription, TaskContext, TaskHandle
from gossamer.blocking import BlockingRegister, BlockingTable, BlockingTaskContext
from gossamer.sim import World

QUERY = "SELECT cents FROM sales"
agent = Agent("till")


@dataclass
class Sale:
    cents: int


def total(sales: Mapping[str, Sale]) -> int:
    return sum(sale.cents for sale in sales.values())


def rename(title: BlockingRegister) -> None:
    title.set("Shop")


@agent.capability("price")
async def price(cents: int) -> Sale:
    return Sale(cents)


@agent.capability("quote")
def quote() -> Sale:
    return cast(BlockingNode, agent.node).call("price", 1, returns=Sale)


@agent.task("sell")
async def sell(ctx: TaskContext) -> Sale:
    assert_type(await ctx.ask("agreed?", returns=bool), bool)
    assert_type(await ctx.receive("paid", returns=Sale), Sale)
    assert_type(await ctx.submit("refund", returns=Sale), TaskHandle[Sale])
    ctx.sleep(1)  # mistake
    await ctx.step("price", price, "one")  # mistake
    return await asyncio.create_task(ctx.step("price", price, 1))


@agent.task("refund")
def refund(ctx: BlockingTaskContext) -> Sale:
    assert_type(ctx.ask("agreed?", returns=bool), bool)
    return assert_type(ctx.step("price", price, -1), Sale)


async def calls_and_tasks(node: Node | Client) -> None:
    async with asyncio.TaskGroup() as group:
        assert_type(await group.create_task(node.call("price", 1, returns=Sale)), Sale)
        group.create_task(node.call("price", 1))
        group.create_task(node.call("price", 1, returns=Sale | None))
    async for sale in node.call("prices", stream=True, returns=Sale):
        assert_type(sale, Sale)
    task = await node.submit(sell)
    assert_type(await task, Sale)
    assert_type(await task.result(returns=dict[str, int]), dict[str, int])
    assert_type(await node.task(task.id, returns=Sale), Sale)
    assert_type(await node.submit("sell", returns=Sale), TaskHandle[Sale])
    node.call("price", 1)  # mistake
    await node.submit(sell, priority="urgent")  # mistake


async def queries(node: Node, client: Client) -> None:
    sales = node.table("sales", Sale)
    total(sales)
    sales["1"] = 220  # mistake
    for source in (node, node.space(), client):
        assert_type(await source.sql(QUERY), list[dict[str, Any]])
        assert_type(await source.sql(QUERY, returns=Sale), list[Sale])
        async for rows in source.live(QUERY, returns=Sale):
            assert_type(rows, list[Sale])


async def messages(node: Node) -> AsyncIterator[Sale]:
    last = assert_type(await node.request("till", "last"), Any)
    assert_type(await node.request(last["till"], "next", last, returns=Sale), Sale)
    await node.request("till", "last", returns=Sale | None)
    await anext(node.stream("till", "all", returns=Sale | None))
    assert_type(await anext(node.stream("till", "all", returns=Sale)), Sale)
    async with node.subscribe("sales", returns=Sale) as subscription:
        assert_type((await anext(subscription.batches()))[0].body, Sale)
        async for message in subscription:
            print(message.body.euros)  # mistake
    async with node.group("tills", returns=Sale) as group:
        async for message in group:
            assert_type(message.body, Sale)
    untyped: Subscription = node.subscribe("sales")
    assert_type((await anext(untyped)).body, Any)
    node.publish("sales", Sale(1))  # mistake
    return node.call("prices", stream=True, returns=Sale)


async def namespaces(node: Node) -> None:
    branch = node.namespace("branch")
    async with asyncio.TaskGroup() as group:
        assert_type(await group.create_task(branch.call("price", 1, returns=Sale, timeout=5)), Sale)
        group.create_task(branch.publish("sales", Sale(1)))
        group.create_task(branch.publish_many("sales", [Sale(1)]))
        group.create_task(node.call_each("price", [1, 2]))
        assert_type(await node.call_each("price", [1, 2], returns=int), list[int])
    assert_type(await anext(branch.call("prices", stream=True, returns=Sale)), Sale)
    assert_type(branch.subscribe("sales", returns=Sale), Subscription[Sale])
    branch.call("price", 1)  # mistake


async def stores_and_locks(store: Store, lock: Lock) -> None:
    assert_type(await store.get("last"), Any)
    assert_type(await store.get("last", returns=Sale), Sale | None)
    assert_type(await store.get("last", Sale(0), returns=Sale), Sale)
    async for entry in store.scan(returns=Sale):
        assert_type(entry, tuple[str, Sale])
    assert_type((await lock.queue(returns=Sale))[0].value, Sale)
    if holder := await lock.holder(returns=Sale):
        assert_type(holder.value, Sale)
    if successor := await anext(lock.watch(returns=Sale)):
        assert_type(successor.value, Sale)


def without_asyncio() -> None:
    with Node("desk") as node:
        node.add(agent)
        sales = assert_type(node.table("sales", Sale), BlockingTable[Sale])
        total(sales)
        total({**sales})
        rename(node.multi_value("title"))
        assert_type(node.call("price", 1, returns=Sale), Sale)
        assert_type(node.namespace("branch").call("price", 1, returns=Sale), Sale)
        assert_type(node.request("till", "last", returns=Sale), Sale)
        assert_type(node.submit(sell).result(), Sale)
        assert_type(node.store("local").get("last", returns=Sale), Sale | None)
        reports: Iterator[list[Sale]] = node.live(QUERY, returns=Sale)
        print(next(reports))
        with node.subscribe("sales", returns=Sale) as subscription:
            for message in subscription:
                assert_type(message.body, Sale)
        with sales.edit("1") as sale:
            sale.cents = "free"  # mistake

        async def forward(request: Request[Sale]) -> None:
            await cast(Node, node).send("office", request.body)

        node.on("forward")(forward)
    with Client("desk:7000") as client:
        assert_type(client.sql(QUERY, returns=Sale), list[Sale])
        asyncio.run(client.call("price", 1, returns=Sale))  # mistake


def simulated() -> None:
    with World(seed=1) as world:
        node = world.spawn(1)[0].node
        assert_type(world.run(node.call("price", 1, returns=Sale)), Sale)
        world.start(node.call("price", 1))
        world.run_for("a minute")  # mistake
