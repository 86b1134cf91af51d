"""Generated statements give what plain SQLite gives over the same records, whatever has happened to a node."""

import asyncio
import shutil
import sqlite3
from contextlib import closing
from dataclasses import astuple, dataclass, replace
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from itertools import pairwise
from random import Random
from typing import Annotated

import pytest

from gossamer.crdt import Counter, Range
from gossamer.crdt.mirror.index import mirror_of
from gossamer.sim import World, converged
from tests.mesh.cli.fake_node import eventually
from tests.mesh.state.test_large_tables import CONFIG, node_in, state_of

pytestmark = pytest.mark.usefixtures("small_blocks")

SEEDS = [
    0,
    pytest.param(1, marks=pytest.mark.slow),
    *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 200)),
]
START = datetime(2027, 1, 4, 22, tzinfo=UTC)
TIMES = [(START + timedelta(hours=hours)).astimezone(timezone(timedelta(hours=-hours))) for hours in range(5)]
TOWNS = [None, "", "Bonn", "bonn", "Köln", "7"]
PRICES = [Decimal("0.25"), Decimal("0.50"), Decimal(3)]  # their sums as floats do not depend on the order


@dataclass
class Customer:
    town: str | None
    visits: Annotated[int, Counter]


@dataclass
class Entry:
    """Entries are written and deleted in pairs whose ``cents`` add up to zero."""

    customer: str
    at: datetime
    price: Decimal
    cents: int


UNBALANCED = "SELECT count(*) AS n, total(cents) AS cents FROM entries"
CONDITIONS = [
    ("c.town IS ?", TOWNS), ("c.town LIKE ?", ["b%", "%n"]), ("c.visits > ?", [0, 1, "1"]), ("e.at >= ?", TIMES),
    ("e.at = ?", TIMES), ("e.price <= ?", PRICES), ("e.cents BETWEEN -3 AND ?", [0, 4]), ("e._id > ?", ["3", "a"]),
    ("e.customer IN (SELECT _id FROM customers WHERE town != ?)", TOWNS),
]  # fmt: skip
GROUPS = ["c.town", "date(e.at)", "e.customer", "e.price", "c.visits % 2"]
TOTALS = ["count(*)", "count(e._id)", "sum(e.cents)", "avg(e.price)", "max(e.at)", "count(DISTINCT c.town)"]


def drawn_statement(rng):
    """Return a statement whose result has one possible order, and its parameters."""
    source = rng.choice(
        ["entries e JOIN customers c", "entries e LEFT JOIN customers c", "customers c LEFT JOIN entries e"]
    )
    conditions = rng.sample(CONDITIONS, rng.randrange(4))
    where = rng.choice([" AND ", " OR "]).join(text for text, _ in conditions) or "1"
    rest = f"FROM {source} ON c._id = e.customer WHERE {where}"
    if rng.random() < 0.6:
        select = f"SELECT {rng.choice(GROUPS)} AS k, {rng.choice(TOTALS)} AS v {rest} GROUP BY 1 ORDER BY 1"
    else:
        order = f"{rng.choice(GROUPS)} DESC, e._id, c._id"
        select = f"SELECT e.*, c.town, c.visits {rest} ORDER BY {order} LIMIT {rng.choice([3, 999])}"
    return select, [rng.choice(values) for _, values in conditions]


def tables_in(space, index=()):
    return space.table("customers", Customer), space.table("entries", Entry, index=index)


def in_plain_sqlite(space, statement, parameters):
    """It reads each record by its id, which uses no index."""

    def adapted(value):
        if isinstance(value, datetime):
            return f"{value.astimezone(UTC):%Y-%m-%d %H:%M:%S}+00:00"
        return float(value) if isinstance(value, Decimal) else value

    with closing(sqlite3.connect(":memory:")) as database:
        database.row_factory = sqlite3.Row
        database.execute("CREATE TABLE customers (_id TEXT, town TEXT, visits INTEGER)")
        database.execute("CREATE TABLE entries (_id TEXT, customer TEXT, at TEXT, price REAL, cents INTEGER)")
        for key, table in zip(("customers", "entries"), tables_in(space), strict=True):
            for id in space.get(key, {}):
                if id in table:
                    row = [id, *map(adapted, astuple(table[id]))]
                    database.execute(f"INSERT INTO {key} VALUES ({', '.join('?' * len(row))})", row)
        return [*map(dict, database.execute(statement, [*map(adapted, parameters)]))]


def require_plain_query(rng, space):
    """It reads the rows that statements read."""
    _, entries = tables_in(space)
    field, low = rng.choice([("customer", "c4"), ("at", TIMES[2]), ("cents", 2)])
    select = f"SELECT _id FROM entries WHERE {field} >= ? ORDER BY {field} DESC, _id"
    expected = [row["_id"] for row in in_plain_sqlite(space, select, [low])]
    assert list(entries.select({field: Range(low, None)}, order=f"-{field}")) == expected


def write_something(rng, space):
    customers, entries = tables_in(space)
    customer = f"c{rng.randrange(12)}"
    match rng.choice(["customer", "visit", "forget", "pair", "pair", "pair", "edit", "delete", "roll back"]):
        case "customer":
            customers[customer] = Customer(rng.choice(TOWNS), 0)
        case "visit" if customer in customers:
            with customers.edit(customer) as record:
                record.visits += 1
        case "forget":
            customers.pop(customer, None)
        case "pair":
            pair = f"{rng.getrandbits(rng.choice([32, 64])):x}"
            entry = Entry(customer, rng.choice(TIMES), rng.choice(PRICES), rng.randrange(1, 6))
            with space.transaction():
                entries[f"{pair}+"] = entry
                len(entries)  # brings the mirror to the middle of the transaction
                entries[f"{pair}-"] = replace(entry, cents=-entry.cents)
        case "edit" if entries:
            with entries.edit(rng.choice(list(entries))) as record:
                record.price = rng.choice(PRICES)
        case "delete" if entries:
            pair = rng.choice(list(entries))[:-1]
            with space.transaction():
                del entries[f"{pair}+"], entries[f"{pair}-"]
        case "roll back":
            with pytest.raises(ZeroDivisionError), space.transaction():
                entries["half"] = Entry(customer, START, PRICES[0], 1)
                len(entries)
                raise ZeroDivisionError


@pytest.mark.parametrize("seed", SEEDS)
def test_statements_and_live_queries_follow_edits_partitions_compactions_and_kills(seed):
    rng = Random(seed)
    followed = [(UNBALANCED, []), drawn_statement(rng), drawn_statement(rng)]
    followers = []
    balances = set()
    results = {}  # of each live query since its node started, by the host and the number of the query

    async def follow(space, seen, statement, parameters):
        async for rows in space.live(statement, *parameters):
            seen.append(rows)
            if statement == UNBALANCED:
                balances.add(rows[0]["cents"])

    async def start(follower):
        followers.append(asyncio.create_task(follower))

    def begin(host):
        tables_in(host.node.space(), rng.sample(["customer", "at", "price"], rng.randrange(3)))
        for number, query in enumerate(followed):
            results[host, number] = []
            world.run_in(host, start(follow(host.node.space(), results[host, number], *query)))

    def require_plain_results(host):
        """Writes of others may arrive during a statement, so it may show a later state than that of its call."""
        space = host.node.space()
        for query in (drawn_statement(rng), drawn_statement(rng)):
            require_plain_query(rng, space)
            before = space.clock
            rows = world.run(space.sql(query[0], *query[1]))
            assert space.clock != before or rows == in_plain_sqlite(space, *query), query

    with World(seed=seed) as world:
        hosts = world.spawn(3, config=CONFIG)
        for host in hosts:
            begin(host)
        for _ in range(4):
            rng.shuffle(hosts)
            with world.partition(hosts[:1], hosts[1:]):
                for _ in range(25):
                    write_something(rng, rng.choice(hosts).node.space())
                    world.run_for(rng.choice([0.0, 0.001, 0.3]))
                world.run_for(1.0)
                require_plain_results(rng.choice(hosts))
            victim = rng.choice(hosts)
            victim.crash()
            victim.restart()
            begin(victim)
            world.run_for(rng.choice([0.1, 5.0]))
            require_plain_results(victim)
        world.run_until(converged, within=90.0)
        world.run_for(3.0)
        assert any(state_of(host.node.space()).base.blocks.maps for host in hosts), "nothing was compacted"
        assert balances == {0}, "a result has shown half of a transaction"
        for (host, number), seen in results.items():
            assert all(before != after for before, after in pairwise(seen))
            statement, parameters = followed[number]
            fresh = world.run(host.node.sql(statement, *parameters))
            assert seen[-1] == fresh == in_plain_sqlite(host.node.space(), statement, parameters)


@pytest.mark.parametrize("seed", SEEDS)
async def test_a_mirror_that_a_kill_has_left_gives_the_right_answers_with_any_state(tmp_path, seed):
    """The files of a running node are copied as a kill would leave them. A restore may pair them with another state."""
    rng = Random(seed)
    mirrors = []
    states = []
    data = tmp_path / "data"

    async def require_plain_results(space):
        for statement, parameters in [("SELECT * FROM entries ORDER BY _id", []), drawn_statement(rng)]:
            assert await space.sql(statement, *parameters) == in_plain_sqlite(space, statement, parameters)
            require_plain_query(rng, space)

    for life in range(3):
        async with node_in(data) as node:
            tables_in(node.space(), "at")
            for round in range(4):
                for _ in range(rng.choice([1, 4, 20])):
                    write_something(rng, node.space())
                if rng.random() < 0.4:
                    await node.space().flush()
                    await eventually(lambda: state_of(node.space()).base.is_free, 60)  # a compaction has ended
                if life or rng.random() < 0.3:
                    await require_plain_results(node.space())
                if list(data.glob("indexes/*/mirror.db")):
                    copy = tmp_path / f"mirror-{life}-{round}"
                    mirrors.append(copy_at_rest(node.space(), data / "indexes", copy))
        states.append(shutil.copytree(data, tmp_path / f"state-{life}", ignore=shutil.ignore_patterns("indexes")))
    for mirror in rng.sample(mirrors, 4):
        shutil.rmtree(data)
        shutil.copytree(rng.choice(states), data)
        shutil.copytree(mirror, data / "indexes")
        async with node_in(data) as node:
            tables_in(node.space(), "at")
            await require_plain_results(node.space())


def copy_at_rest(space, source, target):
    """Copy the files while no thread checkpoints them."""
    with mirror_of(state_of(space).doc).lock:
        return shutil.copytree(source, target)
