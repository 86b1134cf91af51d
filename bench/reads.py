"""Reads of a table beside SQLite, through each way to a node.

``python -m bench.reads [SIZE...] [flat] [nested] [PLACE...] [--json]``, on Linux. The places are a blocking node, the
host and a guest of a shared directory, and a client with ``join=``. The figures are CPU time, summed over all
processes, and the sides take turns. Both have the same indexes, and return the same objects.
"""

import asyncio
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from json import dumps, loads
from pathlib import Path
from random import Random
from statistics import median
from typing import Any
from uuid import UUID

from pydantic import BaseModel

from bench.table import Line, show
from gossamer import Client, Node, Range

TURNS = 5
PLACES = ("node", "host", "guest", "join")
INDEXED = ("customer", "at")
START = datetime(2026, 1, 1, tzinfo=UTC)
SMALL_JOIN = "SELECT town, cents FROM orders JOIN customers ON customers._id = customer WHERE customer = ? ORDER BY 2"
WHOLE_JOIN = "SELECT town, sum(cents) AS cents FROM orders JOIN customers ON customers._id = customer GROUP BY town"
HOST = """import sys, gossamer
with gossamer.Client(data=sys.argv[1], node={"discovery": False}) as client:
    print(client.members()[0].addresses[0], flush=True)
    sys.stdin.read()
"""


@dataclass
class Customer:
    town: str


@dataclass
class Flat:
    customer: str
    at: datetime
    cents: int
    status: str
    note: str


class Address(BaseModel):
    street: str
    city: str


class Nested(BaseModel):
    customer: str
    at: datetime
    cents: int
    status: str
    note: str
    address: Address
    tags: list[str]


class Lite:
    """The orders in plain SQLite."""

    def __init__(self, path: Path, model: type) -> None:
        self.database = sqlite3.connect(path, timeout=600)
        self._is_nested = model is Nested
        others = "status, note, address, tags" if self._is_nested else "status, note"
        self.database.executescript(f"""
            PRAGMA journal_mode = WAL;
            PRAGMA synchronous = FULL;
            CREATE TABLE IF NOT EXISTS customers (_id TEXT PRIMARY KEY, town TEXT);
            CREATE TABLE IF NOT EXISTS orders (_id TEXT PRIMARY KEY, customer TEXT, at TEXT, cents INT, {others});
            CREATE INDEX IF NOT EXISTS by_customer ON orders (customer);
            CREATE INDEX IF NOT EXISTS by_at ON orders (at);
        """)

    def insert(self, orders: dict[str, Any]) -> None:
        rows = []
        for id, it in orders.items():
            more = (it.address.model_dump_json(), dumps(it.tags)) if self._is_nested else ()
            rows.append((id, it.customer, it.at.isoformat(" "), it.cents, it.status, it.note, *more))
        with self.database:
            self.database.executemany(f"INSERT INTO orders VALUES ({', '.join('?' * len(rows[0]))})", rows)

    def records(self, rest: str, *parameters: Any) -> Iterator[tuple[str, Any]]:
        rows = self.database.execute(f"SELECT * FROM orders {rest}", parameters)
        if not self._is_nested:
            return ((id, Flat(name, datetime.fromisoformat(at), *others)) for id, name, at, *others in rows)
        return (
            (
                id,
                Nested(
                    customer=name, at=at, cents=cents, status=status, note=note, address=loads(place), tags=loads(tags)
                ),
            )
            for id, name, at, cents, status, note, place, tags in rows
        )

    def count(self, field: str, value: Any) -> int:
        return int(self.database.execute(f"SELECT count(*) FROM orders WHERE {field} = ?", (value,)).fetchone()[0])

    def sql(self, statement: str, *parameters: Any) -> list[dict[str, Any]]:
        cursor = self.database.execute(statement, parameters)
        names = [column[0] for column in cursor.description]
        return [dict(zip(names, row)) for row in cursor]  # noqa: B905 - as in gossamer


class Orders:
    """Makes the orders of a table with ``size`` records. They are the same in each run."""

    def __init__(self, model: type, size: int) -> None:
        self._model = model
        self._size = size
        self._rng = Random(1)
        self._words = ["".join(self._rng.choices("etaoinshrdlu", k=self._rng.randint(2, 9))) for _ in range(5000)]

    def new_id(self) -> str:
        return str(UUID(int=self._rng.getrandbits(128), version=4))

    def order(self, number: int) -> Any:
        rng, words = self._rng, self._words
        fields: dict[str, Any] = {"customer": f"c{rng.randrange(self._size // 20)}"}
        fields["at"] = START + timedelta(seconds=number)
        fields |= {"cents": rng.randrange(self._size // 10), "status": "open"}
        if self._model is Flat:
            return Flat(**fields, note=" ".join(rng.choices(words, k=12)))
        address = Address(street=rng.choice(words), city=rng.choice(words))
        return Nested(**fields, note=" ".join(rng.choices(words, k=150)), address=address, tags=rng.sample(words, 3))


def load(folder: Path, model: type, size: int) -> list[str]:
    """Store the same orders on both sides. Returns their ids."""
    source = Orders(model, size)
    ids = [source.new_id() for _ in range(size)]
    if folder.exists():
        return ids
    folder.mkdir()
    customers = {f"c{number}": Customer(f"town {number % 30}") for number in range(size // 20)}
    lite = Lite(folder / "lite.db", model)
    with closing(lite.database), Node(data=folder / "data", discovery=False) as node:
        lite.database.executemany(
            "INSERT INTO customers VALUES (?, ?)", [(id, it.town) for id, it in customers.items()]
        )
        node.table("customers", Customer).update(customers)
        table: Any = node.table("orders", model, index=INDEXED)
        for start in range(0, size, 2000):
            orders = {ids[number]: source.order(number) for number in range(start, min(start + 2000, size))}
            table.update(orders)
            node.space().flush()
            lite.insert(orders)
    return ids


@contextmanager
def opened(place: str, data: Path) -> Iterator[tuple[Any, Callable[[], float]]]:
    """Yield a node or a client, and a clock for the CPU time of all its processes."""
    with ExitStack() as running:
        if place == "node":
            yield running.enter_context(Node(data=data, discovery=False)), time.process_time
            return
        others = []
        client = Client(data=data, node={"discovery": False}, timeout=600)
        if place != "host":
            host = subprocess.Popen([sys.executable, "-c", HOST, data], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            running.enter_context(host)
            assert host.stdout is not None
            address = host.stdout.readline().decode().strip()
            others.append(host.pid)
            if place == "join":
                client = Client(join=address, timeout=600)
        yield running.enter_context(client), partial(cpu_time, others)


@contextmanager
def async_table(data: Path, model: type) -> Iterator[tuple[asyncio.Runner, Any]]:
    """Yield an event loop, and the orders of a further guest that runs in it."""

    async def connect() -> Client:
        return await Client(data=data, node=True, timeout=600).__aenter__()

    with asyncio.Runner() as runner:
        client = runner.run(connect())
        try:
            yield runner, client.table("orders", model, index=INDEXED)
        finally:
            runner.run(client.__aexit__(None, None, None))


async def get_each(table: Any, ids: list[str]) -> list[Any]:
    return [await table.get(id) for id in ids]


def cpu_time(others: Iterable[int]) -> float:
    """Return the CPU time of this process and of those with these ids, in seconds."""
    clocks = [~pid << 3 | 2 for pid in others]  # as clock_getcpuclockid makes them
    return time.process_time() + sum(map(time.clock_gettime, clocks))


def wait_until_idle(cpu: Callable[[], float]) -> None:
    while True:
        before = cpu()
        time.sleep(0.3)
        if cpu() - before < 0.01:
            return


def measure(place: str, folder: Path, model: type, ids: list[str]) -> Iterator[Line]:
    rng = Random(2)
    size = len(ids)
    lite = Lite(folder / "lite.db", model)
    with closing(lite.database), opened(place, folder / "data") as (owner, cpu):
        orders = owner.table("orders", model, index=INDEXED)
        owner.table("customers", Customer)

        def compare(what: str, times: float, ours: Any, theirs: Any, turns: Iterable[Sequence[Any]]) -> Line:
            costs: dict[Any, list[float]] = {ours: [], theirs: []}
            for number, arguments in enumerate(turns):
                answers = []
                for side in (ours, theirs)[:: 1 if number % 2 else -1]:
                    began = cpu()
                    answers.append([*map(side, arguments)])
                    costs[side].append(1e6 * (cpu() - began) / len(arguments))
                assert answers[0] == answers[1], f"{what}: the answers differ"
            name = f"{what}, {size:,} {model.__name__.lower()}, {place}"
            our_us, their_us = median(costs[ours]), median(costs[theirs])
            note = f"{our_us:,.0f} us, SQLite {their_us:,.0f} us"
            return Line(name, [our_us / their_us], "x", at_most=None if place == "join" else times, note=note)

        def draws(draw: Callable[[], Any], count: int) -> list[list[Any]]:
            return [[draw() for _ in range(count)] for _ in range(TURNS)]

        def customer() -> str:
            return f"c{rng.randrange(size // 20)}"

        def our_index(cents: int) -> int:
            return int(owner.table("orders", model, index=(*INDEXED, "cents")).count({"cents": cents}))

        def their_index(cents: int) -> int:
            lite.database.execute("CREATE INDEX by_cents ON orders (cents)")
            return lite.count("cents", cents)

        assert owner.sql(SMALL_JOIN, "c1") == lite.sql(SMALL_JOIN, "c1")
        assert len(orders) == lite.count("status", "open")
        wait_until_idle(cpu)
        short = 2.5 if place == "node" else 2
        page = 3 if model is Nested else 2.5
        yield compare(
            "first filter",
            3,
            lambda cents: orders.where(cents=cents),
            lambda cents: dict(lite.records("WHERE cents = ?", cents)),
            [[7]],
        )
        yield compare(
            "get",
            short,
            orders.__getitem__,
            lambda id: next(lite.records("WHERE _id = ?", id))[1],
            draws(lambda: rng.choice(ids), 500),
        )
        if place == "guest":
            with async_table(folder / "data", model) as (runner, table):
                yield compare(
                    "500 async gets",
                    short,
                    lambda some: runner.run(get_each(table, some)),
                    lambda some: [next(lite.records("WHERE _id = ?", id))[1] for id in some],
                    draws(lambda: rng.choices(ids, k=500), 1),
                )
        yield compare(
            "small join",
            short,
            lambda name: owner.sql(SMALL_JOIN, name),
            lambda name: lite.sql(SMALL_JOIN, name),
            draws(customer, 100),
        )
        yield compare(
            "page of a range",
            page,
            lambda at: orders.select({"at": Range(at, None)}, order="at", limit=50),
            lambda at: dict(lite.records("WHERE at >= ? ORDER BY at LIMIT 50", at.isoformat(" "))),
            draws(lambda: START + timedelta(seconds=rng.randrange(size - 50)), 30),
        )
        yield compare(
            "page at an offset",
            page,
            lambda offset: orders.select(order="at", limit=50, offset=offset),
            lambda offset: dict(lite.records("ORDER BY at LIMIT 50 OFFSET ?", offset)),
            draws(lambda: rng.randrange(size - 50), 30),
        )
        yield compare(
            "count",
            3,
            lambda name: orders.count({"customer": name}),
            lambda name: lite.count("customer", name),
            draws(customer, 500),
        )
        yield compare(
            "iterate",
            1.5,
            lambda _: sum(order.cents for order in orders.values()),
            lambda _: sum(order.cents for _, order in lite.records("ORDER BY _id")),
            draws(lambda: None, 1),
        )
        yield compare("join of all rows", 1.5, owner.sql, lite.sql, draws(lambda: WHOLE_JOIN, 1 + 9000 // size))
        yield compare("third index", 3, our_index, their_index, [[7]])


def main() -> None:
    words = [word for word in sys.argv[1:] if not word.startswith("--")]
    sizes = [int(word) for word in words if word.isdigit()] or [1000, 100_000]
    models = [model for model in (Flat, Nested) if model.__name__.lower() in words] or [Flat, Nested]
    with tempfile.TemporaryDirectory() as scratch:
        for size in sizes:
            for model in models:
                loaded = Path(scratch, f"{model.__name__}-{size}")
                ids = load(loaded, model, size)
                lines: list[Line] = []
                for place in [place for place in PLACES if place in words] or PLACES:
                    copy = Path(shutil.copytree(loaded, Path(scratch, place)))
                    lines += measure(place, copy, model, ids)
                    shutil.rmtree(copy)
                show("reads", lines)


if __name__ == "__main__":
    main()
