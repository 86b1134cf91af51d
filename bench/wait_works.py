"""The works of ``bench.waits``. Each line of the input names one, and is answered with the CPU seconds of its figures.

It runs with the source of any release, so it uses only public names. With ``--sqlite``, SQLite does the same works.
"""

import asyncio
import gc
import inspect
import json
import logging
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import make_dataclass
from typing import Any

from bench.sales import METER, Sale, id_of, sale
from gossamer import ControlSocket, Node

RECORDS = 30_000
CALLS = 200
WRITERS = 90  # each has joined, written once and left
INDEXED = ("at", "till")
TOTALS = "SELECT sum(cents) AS cents, max(note) AS note FROM sales"
COMMAND = """
from dataclasses import dataclass
from gossamer import Client

@dataclass
class Note:
    text: str

with Client(data="desk") as client:
    client.table("notes", Note).add(Note("tea"))
"""
SQLITE_COMMAND = """
import sqlite3

with sqlite3.connect("notes.db") as database:
    database.execute("CREATE TABLE IF NOT EXISTS notes (text)")
    database.execute("INSERT INTO notes VALUES ('tea')")
"""

seconds: dict[str, float] = {}


@contextmanager
def timed(name: str, count: int = 1) -> Iterator[None]:
    gc.collect()
    began = METER.seconds()
    yield
    seconds[name] = (METER.seconds() - began) / count


def node(name: str, data: str | None = None, **options: Any) -> Any:
    return Node(name, secret="bench-" + "0" * 26, data=data, discovery=False, listen="127.0.0.1:0", **options)


def fresh(folder: str, original: str | None = None) -> str:
    shutil.rmtree(folder, ignore_errors=True)
    return folder if original is None else shutil.copytree(original, folder)


async def visit(hub: Any, name: str, written: Sale | None = None) -> Sale:
    """Join as a new member with a disk, maybe write, and leave. Returns the hub's last sale."""
    async with node(name, fresh("laptop"), bootstrap=hub.addresses) as visitor:
        await visitor.wait_for_members(2, timeout=300)
        await visitor.space().ready(timeout=None)
        sales = visitor.table("sales", Sale)
        if written is not None:
            sales["last"] = written
            await visitor.space().confirm("one", timeout=300)
        last: Sale = sales["last"]
        return last


async def receive_writers(folder: str, count: int) -> None:
    async with node("hub", fresh(folder)) as hub:
        for number in range(count):
            await visit(hub, f"laptop-{number}", sale(number))


class Gossamer:
    async def prepare_members(self) -> None:
        await receive_writers("visited", WRITERS)

    async def members(self) -> None:
        hub = node("hub", fresh("hub", "visited"))
        with timed(f"start after {WRITERS} writers have left"):
            await hub.start()
            assert hub.table("sales", Sale)["last"] == sale(WRITERS - 1)
        with timed(f"join after {WRITERS} writers have left"):
            assert await visit(hub, "new") == sale(WRITERS - 1)
        await hub.stop()

    async def prepare_compacted(self) -> None:
        for count in (10, 1000):
            folder = f"compacted-{count}"
            await receive_writers(folder, count)
            async with node("hub", folder, extensions=[ControlSocket]):
                command = [sys.executable, "-m", "gossamer", "compact", "--data", folder]
                await asyncio.to_thread(subprocess.check_output, command)

    async def compacted(self) -> None:
        for count in (10, 1000):
            hub = node("hub", fresh("hub", f"compacted-{count}"))
            with timed(f"start after {count:,} compacted writers"):
                await hub.start()
                sales = hub.table("sales", Sale)
                assert sales["last"] == sale(count - 1)
            with timed(f"write after {count:,} compacted writers", CALLS):
                for number in range(CALLS):
                    sales[id_of(number)] = sale(number)
                    await hub.space().flush()
            await hub.stop()

    async def prepare_tables(self) -> None:
        async with node("warm") as warm:  # so that no figure pays for imports
            warm.table("sales", Sale).add(sale(0))
            await warm.sql(TOTALS)

    async def tables(self) -> None:
        """Each figure includes the stop, so that no work can be put off."""
        batches = [*METER.batches(RECORDS)]
        async with node("shop", fresh("loaded")) as shop:
            sales = shop.table("sales", Sale, index=INDEXED)
            with timed("bulk load"):
                for batch in batches:
                    sales.update(batch)
                    await shop.space().flush()
                assert len(sales) == RECORDS
                await shop.stop()
        async with node("shop", fresh("shop", "loaded")) as shop:
            shop.table("sales", Sale, index=INDEXED)
            await shop.space().ready(timeout=None)
            with timed("first SQL statement"):
                assert (await shop.sql(TOTALS))[0]["note"] == "Sale 9999"
                await shop.stop()
        await self._reopen("a third index", Sale, (*INDEXED, "product"))
        later = make_dataclass("Sale", [("channel", str, "shop")], bases=(Sale,))
        later.__module__ = Sale.__module__
        await self._reopen("a model gains a field", later, INDEXED)

    async def _reopen(self, name: str, model: type, index: tuple[str, ...]) -> None:
        async with node("shop", fresh("shop", "loaded")) as shop:
            with timed(name):
                sales = shop.table("sales", model, index=index)
                await shop.space().ready(timeout=None)
                assert sales.count({index[-1]: getattr(sale(1), index[-1])})
                await shop.stop()

    async def keys(self) -> None:
        for size in (RECORDS // 10, RECORDS):
            async with node("shop") as shop:
                sales = shop.table("sales", Sale)
                sales.update({id_of(number): sale(number) for number in range(size)})
                stored = shop.map("sales")
                assert len(sales) == size
                with timed(f"id in keys(), of {size:,}", 20):
                    assert all(id_of(number) in sales.keys() for number in range(20))  # noqa: SIM118
                with timed(f"first id, of {size:,}", 20):
                    assert all(next(iter(sales)) == id_of(0) for _ in range(20))
                with timed(f"key in map, of {size:,}", 20):
                    assert all(id_of(number) in stored for number in range(20))

    def blocking(self) -> None:
        records = {id_of(number): sale(number) for number in range(CALLS)}
        with node("desk", fresh("desk")) as desk:
            sales = desk.table("sales", Sale)
            with timed("blocking add", CALLS):
                for record in records.values():
                    sales.add(record)
                desk.space().flush()
            with timed("blocking assignment", CALLS):
                for id, record in records.items():
                    sales[id] = record
                desk.space().flush()
            with timed("blocking read", CALLS):
                assert {id: sales[id] for id in records} == records
            with timed("blocking edit", CALLS):
                for id in records:
                    with sales.edit(id) as record:
                        record.cents += 1
                desk.space().flush()

    async def watches(self) -> None:
        await self._write_beside("write beside 1 watched table", 1)
        await self._write_beside("write beside 500 watched tables", 500)

    async def _write_beside(self, name: str, count: int) -> None:
        seen = []

        async def follow(watch: Any) -> None:
            async for change in watch:
                seen.append(change.id)

        async with node("desk") as desk:
            tables = [desk.table(f"sales-{number}", Sale) for number in range(count)]
            tasks = [asyncio.create_task(follow(table.watch())) for table in tables]
            await asyncio.sleep(0)
            with timed(name, CALLS):
                for number in range(CALLS):
                    tables[0][id_of(number)] = sale(number)
                    await asyncio.sleep(0)
                await desk.space().flush()
        await asyncio.gather(*tasks)
        assert len(seen) == CALLS

    def prepare_command(self) -> None:
        self.command()  # compiles its bytecode

    def command(self) -> None:
        with node("desk", fresh("desk"), extensions=[ControlSocket]) as desk:
            own_s = METER.own_seconds()
            with timed("a command that writes one record"):
                subprocess.run([sys.executable, "-P", "-c", COMMAND], check=True)
            seconds["a command that writes one record"] -= METER.own_seconds() - own_s  # that is the node's time
            assert len(desk.map("notes")) == 1


class Sqlite:
    def _open(self, name: str) -> sqlite3.Connection:
        database = sqlite3.connect(f"{name}.db", isolation_level=None)
        database.executescript(
            "PRAGMA journal_mode = WAL; DROP TABLE IF EXISTS sales;"
            "CREATE TABLE sales (id PRIMARY KEY, at, till, product, quantity, cents, paid, note) WITHOUT ROWID;"
        )
        return database

    def _insert(self, database: sqlite3.Connection, batch: dict[str, Sale]) -> None:
        rows = [(id, *vars(record).values()) for id, record in batch.items()]
        with database:
            database.execute("BEGIN")
            database.executemany("INSERT INTO sales VALUES (?, ?, ?, ?, ?, ?, ?, ?)", rows)

    def tables(self) -> None:
        batches = [*METER.batches(RECORDS)]
        with closing(self._open("shop")) as database:
            database.executescript("CREATE INDEX by_at ON sales (at); CREATE INDEX by_till ON sales (till);")
            with timed("bulk load"):
                for batch in batches:
                    self._insert(database, batch)
            with timed("first SQL statement"):
                assert database.execute(TOTALS).fetchone()[1] == "Sale 9999"
            with timed("a third index"):
                database.execute("CREATE INDEX by_product ON sales (product)")
            with timed("a model gains a field"):
                database.execute("ALTER TABLE sales ADD COLUMN channel DEFAULT 'shop'")

    def blocking(self) -> None:
        records = {id_of(number): sale(number) for number in range(CALLS)}
        with closing(self._open("desk")) as database:
            with timed("blocking assignment", CALLS):
                for id, record in records.items():
                    self._insert(database, {id: record})
            with timed("blocking read", CALLS):
                for id, record in records.items():
                    _, *row = database.execute("SELECT * FROM sales WHERE id = ?", (id,)).fetchone()
                    assert Sale(*row) == record

    def command(self) -> None:
        with timed("a command that writes one record"):
            subprocess.run([sys.executable, "-c", SQLITE_COMMAND], check=True)


def serve(library: object) -> None:
    logging.disable(logging.WARNING)
    for line in sys.stdin:
        seconds.clear()
        result = getattr(library, line.strip(), lambda: None)()
        if inspect.iscoroutine(result):
            asyncio.run(result)
        print(json.dumps(seconds), flush=True)


if __name__ == "__main__":
    serve(Sqlite() if "--sqlite" in sys.argv else Gossamer())
