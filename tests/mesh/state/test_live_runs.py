"""Equal live queries share their runs, and each still gets the results that it would get alone."""

import asyncio
from dataclasses import make_dataclass
from itertools import pairwise
from random import Random

import pytest

from gossamer import InvalidValue
from gossamer.crdt.mirror import statement_run
from gossamer.sim import World
from gossamer.transport.base import SECOND
from tests import inside
from tests.mesh.cli.fake_node import eventually
from tests.mesh.control.test_client import connect
from tests.mesh.control.test_client_sql import STOCK, follow
from tests.mesh.control.test_client_tables import Product, Shop
from tests.mesh.state.test_sql import ENDLESS, lone_node


@pytest.fixture
def runs(monkeypatch):
    """The times at which SQLite was given a statement, in a simulated world."""
    times = []
    run = statement_run.run

    def noting(*arguments):
        times.append(asyncio.get_running_loop().time())
        return run(*arguments)

    monkeypatch.setattr(statement_run, "run", noting)
    return times


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 50))])
def test_each_viewer_sees_the_writes_before_its_call_whatever_the_others_do(seed):
    rng = Random(seed)
    last = 40
    written = 0

    async def view(node, factor):
        query = node.live("SELECT count(*) * ? AS n FROM products", factor)
        seen = -1
        while seen < last:
            await asyncio.sleep(rng.choice([0, 0.001, 0.05]))
            before = written
            try:
                async with asyncio.timeout(rng.choice([0.0001, 0.01, 1])):
                    (row,) = await anext(query)
            except TimeoutError:
                continue
            assert type(row["n"]) is type(factor)
            assert max(before, seen + 1) <= row["n"] / factor <= written
            seen = row["n"] / factor

    async def write_and_view(node):
        nonlocal written
        products = node.table("products", Product)
        viewers = asyncio.gather(*(view(node, factor) for factor in [1, 1.0, 2] * 4))
        while written < last:
            await asyncio.sleep(rng.choice([0.0001, 0.02, 0.1]))
            products.add(Product("tea"))
            written += 1
        await viewers

    with World(seed=seed) as world:
        (host,) = world.spawn(1)
        world.run_in(host, write_and_view(host.node), within=30.0)


def test_viewers_that_ask_in_turn_share_a_result_but_no_error(world, runs):
    async def view(node):
        products = node.table("products", Product)
        queries = [node.live("SELECT json(title) AS t FROM products") for _ in range(5)]
        await asyncio.gather(*map(anext, queries))
        products["x"] = Product("1")
        assert [await anext(query) for query in queries] == [[{"t": "1"}]] * 5
        assert len(runs) == 5 + 1
        products["x"] = Product("{")
        for query in queries:
            with pytest.raises(InvalidValue, match="JSON"):
                await anext(query)
        assert len(runs) == 5 + 1 + 5

    (host,) = world.spawn(1)
    world.run_in(host, view(host.node))


def test_a_write_causes_one_run_for_all_viewers_of_a_client(world, runs):
    shop = Shop(world)
    viewers = [follow(shop, STOCK) for _ in range(4)]
    runs.clear()
    shop.run(shop.products.put("x", Product("tea", 3)))
    world.run_for(2.0)
    assert [results[-1] for results, _ in viewers] == [[{"n": 3}]] * 4
    assert len(runs) == 1


def test_clients_with_different_models_get_their_own_results_and_come_to_rest(world, runs):
    shop = Shop(world)
    viewers = []
    for fee in (1, 2):
        shop.host = connect(world, shop.members[0])
        shop.host.node.table("products", make_dataclass("Priced", [("fee", int, fee)]))
        viewers.append(follow(shop, "SELECT sum(fee) AS n FROM products"))
    products = shop.members[0].node.table("products", Product)
    for title in ("tea", "milk"):
        products["x"] = Product(title)
        world.run_for(2.0)
    runs.clear()
    world.run_for(2.0)
    assert [results[-1] for results, _ in viewers] == [[{"n": 1}], [{"n": 2}]]
    assert not runs


def test_the_query_of_a_client_pauses_for_as_long_as_its_run_took(world, runs, monkeypatch):
    shop = Shop(world)
    node = shop.members[0].node
    env = inside.replica(node.space()).services.env
    offload = type(env).offload

    def slowly(env, *arguments):
        env.call_at(env.mono() + SECOND // 4, lambda: offload(env, *arguments))

    async def write():
        while True:
            node.table("products", Product).add(Product("tea", 1))
            await asyncio.sleep(0.1)

    monkeypatch.setattr(type(env), "offload", slowly)
    world.start_in(shop.members[0], write())
    follow(shop, STOCK)
    world.run_until(lambda: len(runs) >= 4, within=10.0)
    assert all(0.5 <= later - earlier < 0.6 for earlier, later in pairwise(runs))


async def test_a_shared_run_ends_with_its_last_viewer():
    async with lone_node(sql_timeout_s=3600) as node:
        products = node.table("products", Product)
        text = ENDLESS + "SELECT (SELECT count(*) FROM n WHERE i < stock) FROM products"
        queries = [node.live(text) for _ in range(2)]
        await asyncio.gather(*map(anext, queries))
        products.add(Product("tea"))
        first, second = (asyncio.create_task(anext(query)) for query in queries)
        await eventually(lambda: inside.running_statements(node.space()))
        first.cancel()
        await node.sql(STOCK)
        assert not second.done()
        second.cancel()
        await eventually(lambda: not inside.running_statements(node.space()))
