"""A node meets its mesh before its first blocking use of a space, and before it stops with writes."""

import asyncio
import time
from contextlib import suppress
from dataclasses import dataclass
from random import Random

import pytest

from gossamer import Client, Node, SpaceNotReady
from gossamer.sim import World

SECRET = "correct horse battery staple"


@dataclass
class Settings:
    tax: int = 0


@pytest.fixture
def site():
    """A server that has settings, and a function that runs a blocking program on a laptop beside it."""
    with World(1) as world:
        (server,) = world.spawn(1, secret=SECRET)
        laptop = world.host("laptop")
        server.node.table("settings", Settings)["main"] = Settings(19)
        server.node.space("other").counter("n").increment(19)
        world.run_for(5)

        async def in_thread(program):
            return await asyncio.to_thread(program)

        yield world, server, lambda program: world.run_in(laptop, in_thread(program), within=300)


def in_transaction(node):
    with node.space().transaction():
        return node.table("settings", Settings)["main"].tax


def in_edit(node):
    with node.table("settings", Settings).edit("main") as settings:
        return settings.tax


def by_sql(node):
    node.table("settings", Settings)
    return node.sql("SELECT tax FROM settings")[0]["tax"]


def by_live_query(node):
    node.table("settings", Settings)
    return next(iter(node.live("SELECT tax FROM settings")))[0]["tax"]


READS = {
    "table": lambda node: node.table("settings", Settings)["main"].tax,
    "value": lambda node: node.space().value["settings"]["main"]["tax"],
    "other space": lambda node: node.space("other").counter("n").value,
    "run": lambda node: node.run(lambda live: live.space("other").counter("n").value),
    "spaces": lambda node: 19 * ("other" in node.spaces()),
    "transaction": in_transaction,
    "edit": in_edit,
    "sql": by_sql,
    "live": by_live_query,
}


@pytest.mark.parametrize("read", READS)
def test_the_first_read_of_a_new_node_has_the_values_of_the_mesh(read, site):
    _, _, run = site

    def program():
        with Node(secret=SECRET, data="data") as node:
            return READS[read](node)

    assert run(program) == 19


def test_a_watch_begins_before_the_values_of_the_mesh_arrive(site):
    _, _, run = site

    def program():
        with Node(secret=SECRET) as node:
            changes = node.space("other").watch("n")
            return next(changes).value

    assert run(program) == 19


def test_a_program_that_has_chosen_its_wait_gets_no_other(site):
    _, _, run = site

    def program():
        with Node(secret=SECRET) as node:
            with suppress(SpaceNotReady):
                node.space().ready(timeout=0)
            return len(node.table("settings", Settings))

    assert run(program) == 0


def test_a_first_fetch_that_takes_too_long_raises_instead_of_showing_a_part(site):
    world, server, run = site
    for number in range(100):
        server.node.map("large")[str(number)] = Random(number).randbytes(20_000)
    world.run_for(5)
    world.bandwidth(50_000)

    def program():
        with Node(secret=SECRET, data="data") as node:
            with pytest.raises(SpaceNotReady):
                len(node.map("large"))
            return len(node.map("large"))

    assert run(program) == 100


def test_each_run_of_a_short_script_delivers_its_write(site):
    world, server, _ = site
    sensor = world.host("sensor")

    async def script():
        async with Node(secret=SECRET, data="data") as node:
            node.counter("runs").increment()

    for runs in (1, 2, 3):
        world.run_in(sensor, script(), within=120)
        assert server.node.counter("runs").value == runs
    assert not world.warnings


@pytest.mark.parametrize(
    ("options", "limit_s"), [({}, 0.2), ({"secret": SECRET, "discovery": False}, 0.2), ({"secret": SECRET}, 1.3)]
)
def test_a_lone_script_waits_for_one_search_at_most(options, limit_s, site):
    _, server, run = site
    server.kill()

    def program():
        began = time.monotonic()
        with Node(data="data", **options) as node:
            node.counter("runs").increment()
            node.space("other").counter("runs").increment()
        return time.monotonic() - began

    assert max(run(program), run(program)) < limit_s


def open_node(**options):
    return Node(data="data", secret=SECRET, **options)


def open_client(**options):
    return Client(data="data", secret=SECRET, node=options)


@pytest.mark.parametrize("open_site", [open_node, open_client])
def test_a_directory_that_has_been_ready_waits_only_for_a_hub_that_answers(open_site, site):
    world, server, run = site
    addresses = server.node.addresses

    def program():
        began = time.monotonic()
        with open_site(bootstrap=addresses, discovery=False) as opened:
            return opened.table("settings", Settings)["main"].tax, time.monotonic() - began

    assert run(program)[0] == 19
    server.node.map("large")["bytes"] = Random(0).randbytes(200_000)
    server.node.table("settings", Settings)["main"] = Settings(7)
    with world.bandwidth(50_000):
        assert run(program)[0] == 7
    with world.partition([server], ["laptop"]):
        tax, waited_s = run(program)
    assert tax == 7
    assert waited_s < 1.3


@pytest.mark.parametrize("name", ["main", "empty"])
def test_with_asyncio_such_a_directory_is_ready_and_stops_without_its_hub(name, site, caplog):
    world, server, _ = site
    laptop = world.host("shop")
    addresses = server.node.addresses

    async def program():
        began = time.monotonic()
        async with open_node(bootstrap=addresses, discovery=False) as node:
            await node.space(name).ready()
            tax = node.table("settings", Settings).get("main")
        return tax, time.monotonic() - began

    assert world.run_in(laptop, program(), within=120)[0] == Settings(19)
    with world.partition([server], ["shop"]):
        tax, waited_s = world.run_in(laptop, program(), within=120)
    assert tax == Settings(19)
    assert waited_s < 1.3
    assert "only this node's local data" in caplog.text
