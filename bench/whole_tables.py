"""Work on a whole table, beside SQLite and Loro: loads, files, a join, scans and deletes.

Each figure comes from a new process, and the libraries take turns. It is the CPU time of all threads, child
processes and both nodes. Imports and the opening of the data are left out, except for the commands. Work that writes
counts until the node has stopped, so nothing can be put off. Each result is checked.

gossamer and SQLite keep two indexes, and sync each batch. Loro has no index, and appends each batch to a file. All
three take and return dataclasses.
"""

import asyncio
import csv
import heapq
import json
import logging
import os
import shutil
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from typing import Any

from bench.memory import disk_mb
from bench.sales import BATCH, METER, Sale, TaggedSale, id_of, random_id, sale, tagged_sale
from bench.table import Line

ROUNDS = 3
TOUCHED = 1000  # records that are read or edited one by one
CACHE_BYTES = 16  # for each record, in those two cases: the share that the default cache has of four million records
TOP = 20
REPEATS = 5  # of a query after its first run, or of a write with viewers. The figure is their mean
VIEWERS = 50
TOTAL = "SELECT sum(cents) AS cents FROM sales"
FIELDS = list(Sale.__annotations__)
MODEL = f"{Sale.__module__}:{Sale.__name__}"
CSV_FILE = Path("../sales.csv")  # seen from the directory of a run
WORKS = {
    "load": "load, ids in order",
    "disk": "bytes on disk after it",
    "load_random": "load, random ids",
    "load_lists": "load a tenth, with a list field",
    "rewrite": "update a tenth, one field differs",
    "import_csv": "import of CSV",
    "export_csv": "export as CSV",
    "join": "a new member joins and queries",
    "live": "load with a second node",
    "scan": "read all records",
    "filter": "filter without an index",
    "sum": "sum without an index",
    "top": "top 20 without an index",
    "filter_again": "repeated filter without an index",
    "sum_again": "repeated sum without an index",
    "top_again": "repeated top 20 without an index",
    "viewers": "a write with 50 viewers of one total",
    "client_viewers": "a write with 50 viewers through a client",
    "index": "build a third index",
    "reads": "1,000 scattered reads",
    "edits": "1,000 scattered edits",
    "delete": "delete every second record",
    "backup": "backup",
}
FROM_EMPTY = {"load", "load_random", "load_lists", "import_csv", "live"}  # the others get a copy of what `load` made


class Library:
    """The works, in terms of a few calls that each library has. A work returns its seconds."""

    def __init__(self, count: int) -> None:
        self.count = count
        self._scattered = [number * 104_729 % count for number in range(TOUCHED)]

    def opened(self, model: type[Sale] = Sale, is_tight: bool = False) -> AbstractAsyncContextManager[None]:
        """Open the data. ``is_tight`` chooses a cache that is too small for it."""
        raise NotImplementedError

    async def update(self, batch: dict[str, Sale], exist: bool = False) -> None:
        raise NotImplementedError

    async def flush(self) -> None:
        raise NotImplementedError

    def size(self) -> int:
        raise NotImplementedError

    def get(self, id: str) -> Sale:
        raise NotImplementedError

    def select(self, product: int | None = None) -> list[Sale]:
        raise NotImplementedError

    def dearest(self) -> list[Sale]:
        raise NotImplementedError

    def cents(self) -> int:
        raise NotImplementedError

    def set_note(self, id: str, note: str) -> None:
        raise NotImplementedError

    def remove(self, id: str) -> None:
        raise NotImplementedError

    async def load(self) -> float:
        return await self._load(self.count, sale, id_of)

    async def load_random(self) -> float:
        return await self._load(self.count, sale, random_id)

    async def load_lists(self) -> float:
        return await self._load(self.count // 10, tagged_sale, id_of)

    async def _load(self, count: int, make: Callable[[int], Sale], name: Callable[[int], str]) -> float:
        async with self.opened(type(make(0))):
            began = METER.seconds()
            for batch in METER.batches(count, make, name):
                await self.update(batch)
            assert self.size() == count and self.get(name(1)) == make(1)
        return METER.seconds() - began

    async def disk(self) -> float:
        return disk_mb(Path("data"))

    async def rewrite(self) -> float:
        async with self.opened():
            began = METER.seconds()
            for batch in METER.batches(self.count // 10, partial(sale, note="Again")):
                await self.update(batch, exist=True)
            assert self.size() == self.count and self.get(id_of(1)) == sale(1, "Again")
        return METER.seconds() - began

    async def scan(self) -> float:
        return await self._query(self.select, [*map(sale, range(self.count))])

    async def filter(self, repeats: int = 0) -> float:
        expected = [each for each in map(sale, range(self.count)) if each.product == 7]
        return await self._query(partial(self.select, 7), expected, repeats)

    async def sum(self, repeats: int = 0) -> float:
        return await self._query(self.cents, self._expected_cents(), repeats)

    def _expected_cents(self) -> int:
        return sum(record.cents for record in map(sale, range(self.count)))

    async def top(self, repeats: int = 0) -> float:
        expected = heapq.nlargest(TOP, map(sale, range(self.count)), key=lambda record: record.cents)
        return await self._query(self.dearest, expected, repeats)

    async def filter_again(self) -> float:
        return await self.filter(REPEATS)

    async def sum_again(self) -> float:
        return await self.sum(REPEATS)

    async def top_again(self) -> float:
        return await self.top(REPEATS)

    async def reads(self) -> float:
        ids = [*map(id_of, self._scattered)]
        return await self._query(lambda: [*map(self.get, ids)], [*map(sale, self._scattered)], is_tight=True)

    async def _query(
        self, ask: Callable[[], object], expected: object, repeats: int = 0, is_tight: bool = False
    ) -> float:
        """The time of the first run, or with ``repeats`` the mean of that many further runs."""
        async with self.opened(is_tight=is_tight):
            if repeats:
                ask()
            began = METER.seconds()
            answers = [ask() for _ in range(repeats or 1)]
            took = METER.seconds() - began
        assert all(answer == expected for answer in answers)
        return took / len(answers)

    async def edits(self) -> float:
        async with self.opened(is_tight=True):
            began = METER.seconds()
            for number in self._scattered:
                self.set_note(id_of(number), "Edited")
            await self.flush()
            assert self.size() == self.count and self.get(id_of(self._scattered[-1])).note == "Edited"
        return METER.seconds() - began

    async def delete(self) -> float:
        async with self.opened():
            began = METER.seconds()
            for first in range(0, self.count, 2 * BATCH):
                for number in range(first, min(self.count, first + 2 * BATCH), 2):
                    self.remove(id_of(number))
                await self.flush()
            assert self.size() == self.count // 2
        return METER.seconds() - began


class Gossamer(Library):
    @asynccontextmanager
    async def opened(
        self, model: type[Sale] = Sale, is_tight: bool = False, join: Sequence[str] = (), has_commands: bool = False
    ) -> AsyncIterator[None]:
        # Imported here, so that the start of the other libraries does not pay for it.
        from bench.nodes import SECRET
        from gossamer import ControlSocket, Node, NodeConfig, StateConfig

        data = "second" if join else "data"
        config = NodeConfig(state=StateConfig(cache_bytes_max=CACHE_BYTES * self.count) if is_tight else StateConfig())
        place: dict[str, Any] = {"listen": "127.0.0.1:0", "discovery": False, "bootstrap": join, "data": data}
        extensions = [ControlSocket] if has_commands else []
        async with Node(data, secret=SECRET, config=config, extensions=extensions, **place) as self._node:
            self._sales = self._node.table("sales", model, index=("at", "till"))
            self._started = METER.seconds()
            await self._node.space().ready(timeout=None)
            yield

    async def update(self, batch: dict[str, Sale], exist: bool = False) -> None:
        self._sales.update(batch)
        await self.flush()

    async def flush(self) -> None:
        await self._node.space().flush()

    def size(self) -> int:
        return len(self._sales)

    def get(self, id: str) -> Sale:
        return self._sales[id]

    def select(self, product: int | None = None) -> list[Sale]:
        return list(self._sales.select(None if product is None else {"product": product}).values())

    def dearest(self) -> list[Sale]:
        return list(self._sales.select(order="-cents", limit=TOP).values())

    def cents(self) -> int:
        return int(self._sales.sum("cents"))

    def set_note(self, id: str, note: str) -> None:
        with self._sales.edit(id) as record:
            record.note = note

    def remove(self, id: str) -> None:
        del self._sales[id]

    async def index(self) -> float:
        async with self.opened():
            began = METER.seconds()
            sales = self._node.table("sales", Sale, index=("at", "till", "product"))
            await self._node.space().ready(timeout=None)
            assert sales.count({"product": 0}) == len(range(0, self.count, 5000))
        return METER.seconds() - began

    async def viewers(self) -> float:
        async with self.opened():
            return await self._write_for([self._node.live(TOTAL) for _ in range(VIEWERS)])

    async def client_viewers(self) -> float:
        from gossamer import Client

        async with self.opened(has_commands=True), Client(data="./data") as client:
            client.table("sales", Sale, index=("at", "till"))
            return await self._write_for([client.live(TOTAL) for _ in range(VIEWERS)])

    async def _write_for(self, viewers: Sequence[Any]) -> float:
        """Each write waits until all viewers have its total, so that a slow machine saves no runs."""

        async def require_shown(cents: int) -> None:
            assert await asyncio.gather(*map(anext, viewers)) == [[{"cents": cents}]] * VIEWERS

        cents = self._expected_cents()
        await require_shown(cents)
        began = METER.seconds()
        for number in range(REPEATS):
            await self.update({id_of(self.count + number): sale(1)})
            cents += sale(1).cents
            await require_shown(cents)
        took = METER.seconds() - began
        for viewer in viewers:
            await viewer.aclose()
        return took / REPEATS

    async def import_csv(self) -> float:
        seconds, _ = await self._command("table", "import", "sales", str(CSV_FILE), "--model", MODEL, "--id", "id")
        return seconds

    async def export_csv(self) -> float:
        seconds, output = await self._command("table", "export", "sales", "--model", MODEL)
        assert output.decode("utf-8-sig").splitlines() == _csv_lines()
        return seconds

    async def backup(self) -> float:
        seconds, _ = await self._command("backup", "copy.backup")
        return seconds

    async def _command(self, *words: str) -> tuple[float, bytes]:
        async with self.opened(has_commands=True):
            began = METER.seconds()
            line = [sys.executable, "-m", "gossamer", *words, "--data", "./data"]
            output = await asyncio.to_thread(subprocess.check_output, line, stderr=subprocess.DEVNULL)
            assert self.size() == self.count and self.get(id_of(1)) == sale(1)
        return METER.seconds() - began, output

    async def join(self) -> float:
        return await self._with_second(is_loading=False)

    async def live(self) -> float:
        return await self._with_second(is_loading=True)

    async def _with_second(self, is_loading: bool) -> float:
        async with self.opened():
            began = METER.own_seconds()
            line = _command_line(Gossamer, "second", self.count, self._node.addresses[0])
            second = asyncio.create_task(asyncio.to_thread(subprocess.check_output, line))
            if is_loading:
                await self._node.wait_for_members(2, timeout=300)
                for batch in METER.batches(self.count):
                    await self.update(batch)
            theirs = float(await second)
        return METER.own_seconds() - began + theirs

    async def second(self, address: str) -> float:
        """Join, and count until an indexed query has answered."""
        async with self.opened(join=[address]):
            while id_of(self.count - 1) not in self._sales:  # noqa: ASYNC110 - a watch would cost
                await asyncio.sleep(0.1)
            await self._node.space().ready(timeout=None)
            assert self.size() == self.count
            assert [*self._sales.select(order="-at", limit=1).values()] == [sale(self.count - 1)]
        return METER.seconds() - self._started


class SQLite(Library):
    @asynccontextmanager
    async def opened(self, model: type[Sale] = Sale, is_tight: bool = False) -> AsyncIterator[None]:
        self._has_tags = model is TaggedSale
        self._columns = ", ".join(FIELDS + ["tags"] * self._has_tags)
        cache_bytes = CACHE_BYTES * self.count if is_tight else 64 << 20
        with closing(sqlite3.connect("data/sales.db")) as self._database:
            self._database.executescript(
                f"PRAGMA journal_mode = WAL; PRAGMA cache_size = -{cache_bytes >> 10};"
                f"CREATE TABLE IF NOT EXISTS sales (id PRIMARY KEY, {self._columns}) WITHOUT ROWID;"
                "CREATE INDEX IF NOT EXISTS by_at ON sales (at); CREATE INDEX IF NOT EXISTS by_till ON sales (till);"
            )
            yield

    async def update(self, batch: dict[str, Sale], exist: bool = False) -> None:
        rows = [(id, *vars(record).values()) for id, record in batch.items()]
        if self._has_tags:
            rows = [(*row[:-1], json.dumps(row[-1])) for row in rows]
        self._database.executemany(f"INSERT OR REPLACE INTO sales VALUES ({', '.join('?' * len(rows[0]))})", rows)
        await self.flush()

    async def flush(self) -> None:
        self._database.commit()

    def size(self) -> int:
        return int(self._database.execute("SELECT count(*) FROM sales").fetchone()[0])

    def get(self, id: str) -> Sale:
        row = self._database.execute(f"SELECT {self._columns} FROM sales WHERE id = ?", (id,)).fetchone()
        if not self._has_tags:
            return Sale(*row)
        values = [*row[:-1], json.loads(row[-1])]
        return TaggedSale(*values)

    def select(self, product: int | None = None) -> list[Sale]:
        where = "" if product is None else f"WHERE product = {product}"
        return [Sale(*row) for row in self._database.execute(f"SELECT {self._columns} FROM sales {where} ORDER BY id")]

    def dearest(self) -> list[Sale]:
        select = f"SELECT {self._columns} FROM sales ORDER BY cents DESC, id LIMIT {TOP}"
        return [Sale(*row) for row in self._database.execute(select)]

    def cents(self) -> int:
        return int(self._database.execute(TOTAL).fetchone()[0])

    def set_note(self, id: str, note: str) -> None:
        self.get(id)
        self._database.execute("UPDATE sales SET note = ? WHERE id = ?", (note, id))

    def remove(self, id: str) -> None:
        self._database.execute("DELETE FROM sales WHERE id = ?", (id,))

    async def index(self) -> float:
        async with self.opened():
            began = METER.seconds()
            self._database.execute("CREATE INDEX by_product ON sales (product)")
        return METER.seconds() - began

    async def viewers(self) -> float:
        """A commit, and one run of the statement for all viewers."""
        cents = self._expected_cents()
        async with self.opened():
            began = METER.seconds()
            for number in range(REPEATS):
                await self.update({id_of(self.count + number): sale(1)})
                cents += sale(1).cents
                assert self.cents() == cents
            return (METER.seconds() - began) / REPEATS

    client_viewers = viewers

    # The next three include the start of Python, as a command does.

    async def import_csv(self) -> float:
        async with self.opened():
            rows = csv.reader(_csv_lines()[1:])
            await self.update(
                {
                    id: Sale(int(at), till, int(product), int(quantity), int(cents), paid == "true", note)
                    for id, at, till, product, quantity, cents, paid, note in rows
                }
            )
            assert self.size() == self.count
        return METER.seconds()

    async def export_csv(self) -> float:
        async with self.opened():
            _write_csv(Path("output"), self._database.execute("SELECT * FROM sales ORDER BY id"))
        return METER.seconds()

    async def backup(self) -> float:
        async with self.opened():
            with closing(sqlite3.connect("copy.backup")) as copy:
                self._database.backup(copy)
        return METER.seconds()


class Loro(Library):
    SNAPSHOT = Path("data/snapshot")

    def __init__(self, count: int) -> None:
        super().__init__(count)
        self._loro = import_module("loro")

    @asynccontextmanager
    async def opened(self, model: type[Sale] = Sale, is_tight: bool = False) -> AsyncIterator[None]:
        self._model = model
        self._open()
        self._saved = self._doc.oplog_vv
        with Path("updates").open("wb") as self._file:  # noqa: ASYNC230 - nothing else runs
            yield

    def _open(self) -> None:
        self._doc = self._loro.LoroDoc()
        if self.SNAPSHOT.exists():
            self._doc.import_(self.SNAPSHOT.read_bytes())
        self._sales = self._doc.get_map("sales")
        self.size()  # Loro decodes the map at its first use, which counts as opening

    async def load(self) -> float:
        took = await super().load()
        began = METER.seconds()
        self.SNAPSHOT.write_bytes(self._doc.export(self._loro.ExportMode.Snapshot()))
        self.SNAPSHOT.with_suffix(".seconds").write_text(str(METER.seconds() - began))
        return took

    async def update(self, batch: dict[str, Sale], exist: bool = False) -> None:
        for id, record in batch.items():
            fields = self._sales.get(id).container if exist else self._sales.insert_container(id, self._loro.LoroMap())
            for name, value in vars(record).items():
                if name != "tags":
                    fields.insert(name, value)
                    continue
                tags = fields.insert_container(name, self._loro.LoroList())
                for tag in value:
                    tags.push(tag)
        await self.flush()

    async def flush(self) -> None:
        self._doc.commit()
        self._last_update = self._doc.export(self._loro.ExportMode.Updates(self._saved))
        self._saved = self._doc.oplog_vv
        self._file.write(self._last_update)
        self._file.flush()
        os.fsync(self._file.fileno())

    def size(self) -> int:
        return len(self._sales)

    def get(self, id: str) -> Sale:
        return self._model(**self._sales.get(id).container.get_deep_value())

    def select(self, product: int | None = None) -> list[Sale]:
        found = self._sales.get_deep_value()
        if product is not None:
            found = {id: fields for id, fields in found.items() if fields["product"] == product}
        return [Sale(**found[id]) for id in sorted(found)]

    def dearest(self) -> list[Sale]:
        found = self._sales.get_deep_value()
        return [Sale(**found[id]) for id in heapq.nsmallest(TOP, found, key=lambda id: (-found[id]["cents"], id))]

    def cents(self) -> int:
        return sum(fields["cents"] for fields in self._sales.get_deep_value().values())

    def set_note(self, id: str, note: str) -> None:
        self.get(id)
        self._sales.get(id).container.insert("note", note)
        self._doc.commit()

    def remove(self, id: str) -> None:
        self._sales.delete(id)

    async def join(self) -> float:
        """The export of a snapshot, and its import."""
        began = METER.seconds()
        async with self.opened():
            assert self.size() == self.count and self.get(id_of(1)) == sale(1)
        return METER.seconds() - began + float(self.SNAPSHOT.with_suffix(".seconds").read_text())

    async def live(self) -> float:
        async with self.opened():
            began = METER.seconds()
            second = self._loro.LoroDoc()
            for batch in METER.batches(self.count):
                await self.update(batch)
                second.import_(self._last_update)
            assert len(second.get_map("sales")) == self.count
        return METER.seconds() - began


def _csv_lines() -> list[str]:
    return CSV_FILE.read_text(encoding="utf-8").splitlines()


def _write_csv(path: Path, rows: Any) -> None:
    with path.open("w", encoding="utf-8", newline="") as file:
        csv.writer(file).writerows(rows)


def _command_line(library: type[Library], work: str, count: int, *arguments: str) -> list[str]:
    return [sys.executable, "-m", "bench.whole_tables", library.__name__, work, str(count), *arguments]


def _run(folder: Path, library: type[Library], work: str, count: int) -> float:
    """Do one work in a new process and directory. The first ``load`` leaves its data for the later works."""
    loaded = folder / library.__name__
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[1])}
    with tempfile.TemporaryDirectory(dir=folder) as place:
        data = Path(place, "data")
        if work in FROM_EMPTY:
            data.mkdir(mode=0o700)
        else:
            shutil.copytree(loaded, data)
        figure = float(subprocess.check_output(_command_line(library, work, count), cwd=place, env=environment))
        if work == "load" and not loaded.exists():
            data.rename(loaded)
    return figure


def measure(records: int, rounds: int = ROUNDS) -> Iterator[Line]:
    libraries = [Gossamer, SQLite, *([Loro] if find_spec("loro") else [])]
    with tempfile.TemporaryDirectory(prefix="gossamer-bench-") as name:
        folder = Path(name)
        rows = ([id_of(number), *(vars(sale(number)) | {"paid": "true"}).values()] for number in range(records))
        _write_csv(folder / CSV_FILE.name, [["id", *FIELDS], *rows])
        for work, what in WORKS.items():
            able = [library for library in libraries if hasattr(library, work)]
            turns = [[_run(folder, library, work, records) for library in able] for _ in range(rounds)]
            ours, *others = zip(*turns, strict=True)
            beside = {library.__name__: median(figures) for library, figures in zip(able[1:], others, strict=True)}
            yield Line(what, ours, "MB" if work == "disk" else "s", beside=beside)


if __name__ == "__main__":
    logging.disable(logging.WARNING)
    library_name, work_name, record_count, *rest = sys.argv[1:]
    print(asyncio.run(getattr(globals()[library_name](int(record_count)), work_name)(*rest)))
