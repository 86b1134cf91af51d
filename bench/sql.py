"""Joins and groups over the tables of a generated music store, beside the same statements in plain SQLite.

    python -m bench.sql [--memory] [RECORDS]

Both have the same rows and indexes. With ``--memory`` the node has no disk. Each round follows a write, so that no
statement finds the state as the one before it has left it.
"""

import asyncio
import sqlite3
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import astuple, dataclass, fields, replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from random import Random
from statistics import median
from typing import Any

from bench.stalls import Steps
from bench.table import Line, show
from gossamer import Node

ROUNDS = 5
BATCH = 5000
START = datetime(2024, 1, 1, tzinfo=UTC)


@dataclass
class Artist:
    name: str


@dataclass
class Track:
    title: str
    artist: str
    genre: str


@dataclass
class Invoice:
    customer: str
    country: str
    at: datetime


@dataclass
class InvoiceLine:
    invoice: str
    track: str
    price: Decimal
    quantity: int


INDEXES = {"artists": (), "tracks": ("artist",), "invoices": ("customer", "at"), "lines": ("invoice", "track")}
SQL_TYPES: dict[object, str] = {str: "TEXT", datetime: "TEXT", Decimal: "REAL", int: "INTEGER"}
REVENUE = "sum(l.price * l.quantity) AS revenue"
STATEMENTS = {
    "best-selling artists": f"SELECT a.name, {REVENUE} FROM lines l JOIN tracks t ON t._id = l.track "
    "JOIN artists a ON a._id = t.artist GROUP BY a._id ORDER BY revenue DESC, a.name LIMIT 10",
    "revenue by genre": f"SELECT t.genre, {REVENUE} FROM lines l JOIN tracks t ON t._id = l.track GROUP BY 1",
    "revenue by country and month": f"SELECT i.country, strftime('%Y-%m', i.at) AS month, {REVENUE} FROM lines l "
    "JOIN invoices i ON i._id = l.invoice GROUP BY 1, 2",
    "best customers of a quarter": f"SELECT i.customer, {REVENUE} FROM invoices i JOIN lines l ON l.invoice = i._id "
    "WHERE i.at >= '2024-04' AND i.at < '2024-07' GROUP BY 1 ORDER BY revenue DESC, 1 LIMIT 10",
    "lines by quantity": "SELECT quantity, count(*) AS n FROM lines GROUP BY 1",
    "invoices by country": "SELECT country, count(DISTINCT customer) AS n FROM invoices GROUP BY 1",
    "tracks never sold": "SELECT count(*) AS n FROM tracks t LEFT JOIN lines l ON l.track = t._id WHERE l._id IS NULL",
    "the lines of one invoice": "SELECT t.title, l.price FROM lines l JOIN tracks t ON t._id = l.track "
    "WHERE l.invoice = '7' ORDER BY l._id",
}


def _store(records: int) -> dict[str, dict[str, Any]]:
    """Return about this many records, by table and id. Prices are multiples of a quarter, so sums are exact."""
    rng = Random(1)
    sizes = {"artists": records // 400, "tracks": records // 25, "invoices": records // 6, "lines": records * 4 // 5}

    def some(key: str) -> str:
        return str(rng.randrange(sizes[key]))

    def invoice(number: int) -> Invoice:
        at = START + timedelta(days=730) * (number / sizes["invoices"])
        return Invoice(f"c{rng.randrange(2000)}", f"Country {rng.randrange(24)}", at)

    def line(number: int) -> InvoiceLine:
        invoice = number * sizes["invoices"] // sizes["lines"]
        return InvoiceLine(str(invoice), some("tracks"), Decimal(rng.randint(3, 8)) / 4, rng.randint(1, 3))

    makers: dict[str, Callable[[int], Any]] = {
        "artists": lambda number: Artist(f"Artist {number}"),
        "tracks": lambda number: Track(f"Track {number}", some("artists"), f"Genre {rng.randrange(25)}"),
        "invoices": invoice,
        "lines": line,
    }
    return {key: {str(number): makers[key](number) for number in range(size)} for key, size in sizes.items()}


def _load_sqlite(database: sqlite3.Connection, store: dict[str, dict[str, Any]]) -> None:
    def adapted(value: Any) -> Any:
        return float(value) if type(value) is Decimal else str(value) if type(value) is datetime else value

    for key, records in store.items():
        columns = [f"{field.name} {SQL_TYPES[field.type]}" for field in fields(records["0"])]
        database.execute(f"CREATE TABLE {key} (_id TEXT PRIMARY KEY, {', '.join(columns)})")
        rows = [(id, *map(adapted, astuple(record))) for id, record in records.items()]
        database.executemany(f"INSERT INTO {key} VALUES (?{', ?' * len(columns)})", rows)
        for name in INDEXES[key]:
            database.execute(f"CREATE INDEX {key}_{name} ON {key} ({name})")
    database.execute("ANALYZE")
    database.commit()


async def _load_node(node: Node, store: dict[str, dict[str, Any]]) -> None:
    for key, records in store.items():
        table = node.table(key, type(records["0"]), index=INDEXES[key])
        pairs = [*records.items()]
        for at in range(0, len(pairs), BATCH):
            table.update(pairs[at : at + BATCH])
            await node.space().flush()
    await node.space().ready(timeout=None)


async def measure(records: int, folder: Path, has_disk: bool) -> list[Line]:
    store = _store(records)
    data = str(folder / "node") if has_disk else None
    async with Node("store", listen="127.0.0.1:0", discovery=False, data=data) as node:
        await _load_node(node, store)
        with closing(sqlite3.connect(folder / "plain.db")) as database:
            _load_sqlite(database, store)
            database.row_factory = sqlite3.Row
            store.clear()  # or the garbage collector would count as a step
            async with Steps() as first_steps:
                began = time.process_time()
                await node.sql(f"SELECT {' + '.join(f'(SELECT count(*) FROM {key})' for key in INDEXES)}")
                first_s = time.process_time() - began
            lines = [await _compare(node, database, *named) for named in STATEMENTS.items()]
            async with Steps() as steps:
                for statement in (*STATEMENTS.values(), "SELECT * FROM lines"):
                    await node.sql(statement)
    slower = median(1 / line.ratios["SQLite"] for line in lines)
    return [
        *lines,
        Line("the median of these, over SQLite's time", [slower], "x", at_most=2),
        Line(f"the first statement, which reads {records:,} records", [first_s], "s"),
        Line("its longest step of the event loop", [first_steps.own], "ms", at_most=100),
        Line("the longest step of these, and of reading all lines", [steps.own], "ms", at_most=100),
    ]


async def _compare(node: Node, database: sqlite3.Connection, name: str, statement: str) -> Line:
    tracks = node.table("tracks", Track, index=INDEXES["tracks"])
    ours = []
    theirs = []
    for round in range(ROUNDS):
        title = f"{name} {round}"
        tracks["0"] = replace(tracks["0"], title=title)
        await node.space().flush()
        with database:
            database.execute("UPDATE tracks SET title = ? WHERE _id = '0'", (title,))
        began = time.process_time()
        rows = await node.sql(statement)
        ours.append(1e3 * (time.process_time() - began))
        began = time.process_time()
        expected = [*map(dict, database.execute(statement))]
        theirs.append(1e3 * (time.process_time() - began))
        assert rows == expected, name
    return Line(name, ours, "ms", beside={"SQLite": median(theirs)})


if __name__ == "__main__":
    numbers = [int(argument) for argument in sys.argv[1:] if argument.isdigit()]
    with tempfile.TemporaryDirectory() as temporary:
        measured = asyncio.run(measure(numbers[0] if numbers else 100_000, Path(temporary), "--memory" not in sys.argv))
    show("sql", measured, ["CPU time of all threads"])
