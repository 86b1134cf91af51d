"""The SQL of a client, whose member does not have the models."""

import asyncio
import dataclasses
import logging
import sqlite3
import threading
from contextlib import closing
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from random import Random

import pytest

from gossamer import Client, Closed, InvalidValue, MeshUnreachable, Node, NodeConfig, SpaceNotReady, StateConfig
from gossamer.crdt.mirror import statement_run
from gossamer.mesh.control.client.connection import TRIES_MAX
from gossamer.mesh.control.requests import sql_requests
from gossamer.mesh.control.session import Channel
from gossamer.sim import World
from tests import inside
from tests.lan.lan import NEVER_S
from tests.mesh.control.test_client import connect
from tests.mesh.control.test_client_tables import Product, Shop

STOCK = "SELECT sum(stock) AS n FROM products"
ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"


@dataclasses.dataclass
class Sale:
    at: datetime
    price: Decimal
    tags: list[str]


def follow(shop, statement, **options):
    """The results of a live query so far, and the task that reads them."""
    results = []

    async def read():
        async for rows in shop.host.node.live(statement, **options):
            results.append(rows)

    reading = shop.world.start_in(shop.host, read())
    shop.world.run_for(1.0)
    return results, reading


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 50))])
def test_results_equal_those_of_sqlite_through_writes_and_failovers(seed, monkeypatch):
    monkeypatch.setattr(sql_requests, "PART_BYTES", 20)
    statement = "SELECT size, count(*) AS n, sum(stock) AS stock, min(title) AS t FROM products GROUP BY 1 ORDER BY 1"
    rng = Random(seed)
    with World(seed=seed) as world, closing(sqlite3.connect(":memory:")) as oracle:
        oracle.row_factory = sqlite3.Row
        oracle.execute("CREATE TABLE products (_id PRIMARY KEY, title, stock, size)")
        shop = Shop(world, 3)
        results, reading = follow(shop, statement)
        for step in range(12):
            id = rng.choice("abcde")
            product = Product(rng.choice(["tea", "Öl", ""]), rng.randrange(3), rng.choice(["small", "large"]))
            shop.run(shop.products.put(id, product))
            oracle.execute("REPLACE INTO products VALUES (?, ?, ?, ?)", (id, *dataclasses.astuple(product)))
            expected = [*map(dict, oracle.execute(statement))]
            assert shop.run(shop.host.node.sql(statement)) == expected
            world.run_for(2.0)
            assert results[-1] == expected
            if step % 4 == 1:
                author = shop.run(shop.products.changed(id))["title"].member
                (member,) = (member for member in shop.members if member.name == author)
                member.crash()
                world.run_for(8.0)
                member.restart()
                world.run_for(8.0)
        assert all(map(list.__ne__, results, results[1:])) and not reading.done()


def test_parameters_and_rows_convert_as_on_a_node(world):
    shop = Shop(world)
    client, node = shop.host.node, shop.members[0].node
    noon = datetime(2027, 1, 4, 12, tzinfo=UTC)
    sales = client.table("sales", Sale, space="shop", index="at")
    shop.run(sales.update({str(hour): Sale(noon + timedelta(hours=hour), Decimal("2.5"), ["a"]) for hour in range(3)}))
    query = "SELECT at, price, tags FROM sales WHERE at > ? AND price = ? ORDER BY at"
    parameters = noon.astimezone(timezone(timedelta(hours=5))), Decimal("2.5")

    async def on_node():
        node.space("shop").table("sales", Sale)
        return await node.space("shop").sql(query, *parameters)

    assert shop.run(client.sql(query, *parameters, space="shop")) == world.run_in(shop.members[0], on_node())
    typed = shop.run(client.sql(query, *parameters, space="shop", returns=Sale))
    assert typed == [shop.run(sales.get(id)) for id in "12"]


def test_each_client_sees_its_own_latest_model_or_else_the_one_that_the_member_was_last_given(world):
    shop = Shop(world)
    other = connect(world, shop.members[0])
    shop.run(shop.products.put("x", Product("tea", 2)))
    everything = "SELECT * FROM products"
    whole = [{"_id": "x", "title": "tea", "stock": 2, "size": "small"}]
    assert world.run_in(other, other.node.sql(everything)) == whole
    other.node.table("products", dataclasses.make_dataclass("Title", [("title", str)]))
    assert world.run_in(other, other.node.sql(everything)) == [{"_id": "x", "title": "tea"}]
    assert shop.run(shop.host.node.sql(everything)) == whole


def test_errors_name_their_cause(world):
    shop = Shop(world)
    client, node = shop.host.node, shop.members[0].node
    client.table("$gossamer/products", Product)

    async def first(statement):
        return await anext(client.live(statement))

    for statement, text in [
        ("SELECT * FROM prodcts", "products"),
        ("SELECT titel FROM products", "title"),
        ("DELETE FROM products", None),
        (None, "must be a string"),
    ]:
        with pytest.raises(InvalidValue, match=text):
            shop.run(client.sql(statement))
    with pytest.raises(InvalidValue):
        shop.run(client.sql("SELECT ?", object()))
    with pytest.raises(InvalidValue, match="products"):
        shop.run(first("SELECT * FROM prodcts"))
    client.table("products", Product, space="new")
    assert shop.run(client.sql("SELECT count(*) AS n FROM products", space="new")) == [{"n": 0}]
    with pytest.raises(InvalidValue, match="no space 'unknown'"):
        shop.run(client.sql("SELECT 1", space="unknown"))
    assert "unknown" not in node.spaces()


def test_a_statement_sees_the_values_of_the_class_and_reports_unfit_ones(world, caplog):
    @dataclasses.dataclass
    class Shouted(Product):
        note: str = "none"

        def __post_init__(self):
            self.title = self.title.upper()

    shop = Shop(world)
    client = shop.host.node
    shop.run(shop.products.update({"x": Product("tea"), "y": Product("milk")}))
    client.table("products", Shouted, strict=False)
    shop.members[0].node.map("products").map("y")["size"] = "huge"
    with caplog.at_level(logging.WARNING, "gossamer"):
        rows = shop.run(client.sql("SELECT title, size, note FROM products ORDER BY _id"))
    assert rows == [{"title": "TEA", "size": "small", "note": "none"}, {"title": "milk", "size": None, "note": "none"}]
    assert not caplog.messages
    client.table("products", Product)
    assert shop.run(client.sql(STOCK)) == [{"n": 0}]
    with pytest.raises(InvalidValue, match=r"products\.y\.size"):
        shop.run(client.sql("SELECT size FROM products"))


def test_another_member_does_not_answer_without_the_latest_write(world):
    shop = Shop(world, 2)
    first, second = shop.members
    results, reading = follow(shop, STOCK)
    world.partition([first], [second])
    shop.run(shop.products.put("x", Product("tea", 1)))
    world.run_for(1.0)
    first.crash()
    world.run_for(20.0)
    assert results == [[{"n": None}], [{"n": 1}], [{"n": None}]] and not reading.done()
    with pytest.raises(SpaceNotReady, match=first.name):
        shop.run(shop.host.node.sql(STOCK))
    assert shop.run(shop.host.node.sql(STOCK)) == [{"n": None}]


def test_a_result_that_breaks_off_is_fetched_again_as_a_whole(world, monkeypatch):
    shop = Shop(world, 2)
    shop.run(shop.products.update({f"{number:02}": Product("tea") for number in range(40)}))
    monkeypatch.setattr(sql_requests, "PART_BYTES", 1)
    send, sent = Channel.send, []

    async def send_or_fail(channel, item):
        sent.append(item)
        if len(sent) == 20:
            channel.session.close()
        await send(channel, item)

    monkeypatch.setattr(Channel, "send", send_or_fail)
    rows = shop.run(shop.host.node.sql("SELECT _id FROM products ORDER BY _id"))
    assert [row["_id"] for row in rows] == [f"{number:02}" for number in range(40)] and len(sent) > 55


def test_a_slow_reader_skips_results_and_a_timeout_loses_none(world):
    shop = Shop(world)

    async def read():
        results = shop.host.node.live(STOCK)
        assert await anext(results) == [{"n": None}]
        for stock in range(1, 20):
            await shop.products.put("x", Product("tea", stock))
        assert await anext(results) == [{"n": 19}]
        await shop.products.put("x", Product("milk", 19))
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(results), 5.0)
        await shop.products.delete("x")
        assert await anext(results) == [{"n": None}]

    shop.run(read())


def test_a_statement_that_differs_at_each_run_waits_for_a_change_too(world):
    results, _ = follow(Shop(world), "SELECT random() AS r, count(*) AS n FROM products")
    assert len(results) == 1


def test_a_live_query_outlasts_any_number_of_restarts_and_continues_after_an_outage(world):
    shop = Shop(world)
    (member,) = shop.members

    async def begin():
        results = shop.host.node.live(STOCK)
        await anext(results)
        return results

    async def wait():
        with pytest.raises(MeshUnreachable):
            await anext(results)

    results = shop.run(begin())
    waiting = world.start_in(shop.host, wait())
    for _ in range(TRIES_MAX + 1):
        world.run_for(4.0)
        member.crash()
        member.restart()
    world.run_for(4.0)
    assert not waiting.done()
    member.crash()
    world.run_until(waiting.done, within=30.0)
    member.restart()
    shop.run(shop.products.put("x", Product("tea", 1)))
    assert shop.run(results.__anext__()) == [{"n": 1}]


@pytest.mark.parametrize("end", ["closed", "client stopped"])
def test_a_live_query_that_has_ended_is_freed_in_its_member(world, end):
    shop = Shop(world)
    watches = inside.watches(shop.members[0].node)

    async def follow_and_end():
        results = shop.host.node.live(STOCK)
        await anext(results)
        waiting = asyncio.ensure_future(anext(results, "ended"))
        await asyncio.sleep(1.0)
        assert watches
        await (results.aclose() if end == "closed" else shop.host.node.stop())
        assert await waiting == await anext(results, "ended") == "ended"

    shop.run(follow_and_end())
    world.run_for(1.0)
    assert not watches


@pytest.mark.parametrize("end", ["cancelled", "disconnected"])
async def test_a_statement_is_interrupted_when_its_caller_leaves(end, monkeypatch):
    has_begun, has_ended = threading.Event(), threading.Event()
    run = statement_run.run

    def noting(*arguments):
        has_begun.set()
        try:
            return run(*arguments)
        finally:
            has_ended.set()

    monkeypatch.setattr(statement_run, "run", noting)
    config = NodeConfig(state=StateConfig(sql_timeout_s=10 * NEVER_S))
    async with Node(listen="127.0.0.1:0", discovery=False, config=config) as node, Client(node.addresses) as client:
        running = asyncio.create_task(client.sql(ENDLESS))
        assert await asyncio.to_thread(has_begun.wait, NEVER_S)
        assert await client.table("products", Product).count() == 0
        if end == "cancelled":
            running.cancel()
        else:
            await client.stop()
        assert await asyncio.to_thread(has_ended.wait, NEVER_S)
        with pytest.raises(asyncio.CancelledError if end == "cancelled" else Closed):
            await running


def test_the_blocking_form_runs_a_statement_and_follows_one():
    with Node("desk", listen="127.0.0.1:0", discovery=False) as node:
        with Client(node.addresses) as client:
            products = client.table("products", Product)
            results = client.live(STOCK)
            assert next(results) == [{"n": None}]
            products.put("x", Product("tea", 2))
            assert next(results) == client.sql(STOCK) == [{"n": 2}]
        assert list(results) == []
