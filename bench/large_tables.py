"""A million records of seven fields: loading, opening and joining them, beside Loro and SQLite.

    python -m bench.tables --large [RECORDS]
    python -m bench.tables --restarts=FOLDER [RECORDS]    only starts and stops; FOLDER keeps the loaded data

Each run of a node or a peer is a new process. Times are its CPU time, with that of its threads and of the
processes that it starts. Imports are not counted. gossamer and SQLite keep two indexes, and Loro has none.
"""

import asyncio
import os
import pickle
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import astuple, dataclass, field
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from typing import Any

from bench.memory import peak_mb, resident_mb
from bench.nodes import ROOT, SECRET
from bench.sales import METER, Sale, id_of
from bench.stalls import Steps
from bench.table import Line
from gossamer import Node, Table

ROUNDS = 5  # of the starts
EDITS = 1000
SELECTED = 20
TABLES = 100  # over which a tenth of the records is spread, to compare them with one table


@dataclass
class Seen:
    """What one process has measured."""

    seconds: float = 0.0
    memory_mb: float = 0.0
    elapsed_s: float = 0.0
    megabytes: float = 0.0
    steps_ms: dict[str, float] = field(default_factory=dict)
    address: str = ""


# -- the runs of a node ------------------------------------------------------------------------------------------------


def _node(data: str, *addresses: str) -> Node:
    name = Path(data).name
    return Node(name, secret=SECRET, listen="127.0.0.1:0", discovery=False, data=data, bootstrap=addresses)


def _sales(node: Node, number: int = 0) -> Table[Sale]:
    return node.table(f"sales-{number}" if number else "sales", Sale, index=("at", "till"))


async def _empty_node_mb(folder: str) -> float:
    """Return the memory of a process with an empty node. This also imports all that a node needs."""
    with tempfile.TemporaryDirectory(dir=folder) as data:
        async with _node(data) as node:
            _sales(node).select(order="-at", limit=SELECTED)
            return resident_mb()


async def _load(data: str, records: int, is_killed: bool, count: int = 1) -> Seen:
    """Deal the records to ``count`` tables."""
    empty_mb = await _empty_node_mb(str(Path(data).parent))
    began = METER.seconds()
    async with _node(data) as node:
        tables = [_sales(node, number) for number in range(count)]
        for batch in METER.batches(records):
            sales = list(batch.items())
            for number, table in enumerate(tables):
                table.update(dict(sales[number::count]))
            await node.space().flush()
        if is_killed:
            _answer(Seen())
            os.kill(os.getpid(), signal.SIGKILL)
    return Seen(METER.seconds() - began, peak_mb() - empty_mb)


async def _open(data: str, records: int) -> Seen:
    empty_mb = await _empty_node_mb(str(Path(data).parent))
    began = METER.seconds()
    async with _node(data) as node:
        sales = _sales(node)
        await node.space().ready()
        assert len(sales) == records and len(sales.select(order="-at", limit=SELECTED)) == SELECTED
        return Seen(METER.seconds() - began, resident_mb() - empty_mb)


async def _restart(data: str, records: int, count: int) -> Seen:
    """Start, open all ``count`` tables, read ``TABLES`` records from all over them, and stop."""
    empty_mb = await _empty_node_mb(str(Path(data).parent))
    began = METER.seconds()
    began_at = time.perf_counter()
    async with _node(data) as node:
        tables = [_sales(node, number) for number in range(count)]
        await node.space().ready(timeout=None)
        for number in range(0, records, records // TABLES + 1):
            assert tables[number % count][id_of(number)].paid
        running_mb = resident_mb()
    memory_mb = max(running_mb, resident_mb()) - empty_mb  # the peak would be that of hashing the secret
    return Seen(METER.seconds() - began, memory_mb, time.perf_counter() - began_at)


async def _serve(data: str, records: int) -> Seen:
    """Answer with the address, and again after each line of input: "joined", or "edit"."""
    steps_ms = {}
    async with _node(data) as node:
        sales = _sales(node)
        await node.space().ready()
        async with Steps() as steps:
            await asyncio.sleep(0)
            sales.select({"till": "till-3"}, order="-at", limit=SELECTED)
            watch = sales.watch()
            await asyncio.sleep(0.01)
        steps_ms["the first query and a watch"] = steps.own
        await watch.aclose()

        began = METER.seconds()
        async with Steps() as steps:
            await _ask(Seen(address=node.addresses[0]))
        steps_ms["serving a join"] = steps.own
        await _ask(Seen(METER.seconds() - began))
        await _edit(node, records, range(EDITS))
        await _ask(Seen())
        async with Steps() as steps:
            await _edit(node, records, range(EDITS, 6 * EDITS))
            await asyncio.sleep(3.0)
            while not node._runtime.spaces._replicas["main"].state.base.is_free:  # type: ignore[union-attr]  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        steps_ms["scattered edits and their compaction"] = steps.own
    return Seen(steps_ms=steps_ms)


async def _edit(node: Node, records: int, numbers: range) -> None:
    sales = _sales(node)
    for number in numbers:
        with sales.edit(_edited(number, records)) as sale:
            sale.note = f"Edit {number}"
        await asyncio.sleep(0)
    await node.space().flush()


def _edited(number: int, records: int) -> str:
    return id_of(number * 104_729 % records)


async def _join(data: str, address: str, records: int, is_return: bool) -> Seen:
    """Join, and measure the time until an indexed query has answered."""
    await _empty_node_mb(str(Path(data).parent))
    id = _edited(EDITS - 1, records) if is_return else id_of(records - 1)
    note = "Edit" if is_return else "Sale"
    began = METER.seconds()
    async with _node(data, address) as node, Steps() as steps:
        notes = node.space().map("sales").map(id)
        while not notes.get("note", "").startswith(note):  # noqa: ASYNC110 - a watch would cost
            await asyncio.sleep(0.05)
        sales = _sales(node)
        await node.space().ready(timeout=None)
        assert len(sales) == records and len(sales.select(order="-at", limit=SELECTED)) == SELECTED
        seconds = METER.seconds() - began
        await asyncio.sleep(0.01)
        received = node._runtime.dialer.traffic.received  # type: ignore[union-attr]
        return Seen(seconds, megabytes=received / 1e6, steps_ms={"a join and its index": steps.own})


# -- the peers ---------------------------------------------------------------------------------------------------------


async def _loro_load(file: str, records: int) -> Seen:
    loro = import_module("loro")

    before_mb = resident_mb()
    began = METER.seconds()
    doc = loro.LoroDoc()
    sales = doc.get_map("sales")
    for batch in METER.batches(records):
        for id, sale in batch.items():
            record = sales.insert_container(id, loro.LoroMap())
            for name, value in vars(sale).items():
                record.insert(name, value)
            doc.commit()
    _answer(Seen(METER.seconds() - began, peak_mb() - before_mb))
    began = METER.seconds()
    size = Path(file).write_bytes(doc.export(loro.ExportMode.Snapshot()))  # noqa: ASYNC240 - nothing else runs
    return Seen(METER.seconds() - began, megabytes=size / 1e6)


async def _loro_open(file: str, records: int) -> Seen:
    loro = import_module("loro")

    before_mb = resident_mb()
    began = METER.seconds()
    doc = loro.LoroDoc()
    doc.import_(Path(file).read_bytes())  # noqa: ASYNC240
    last = doc.get_map("sales").get(id_of(records - 1))
    assert Sale(**last.container.get_value()).paid
    return Seen(METER.seconds() - began, resident_mb() - before_mb)


async def _sqlite_load(file: str, records: int) -> Seen:
    before_mb = resident_mb()
    began = METER.seconds()
    with closing(sqlite3.connect(file)) as database:
        database.executescript(
            "PRAGMA journal_mode = WAL;"
            "CREATE TABLE sales (id PRIMARY KEY, at, till, product, quantity, cents, paid, note) WITHOUT ROWID;"
            "CREATE INDEX by_at ON sales (at); CREATE INDEX by_till ON sales (till);"
        )
        for batch in METER.batches(records):
            with database:
                rows = [(id, *vars(sale).values()) for id, sale in batch.items()]
                database.executemany("INSERT INTO sales VALUES (?, ?, ?, ?, ?, ?, ?, ?)", rows)
    return Seen(METER.seconds() - began, peak_mb() - before_mb)


async def _sqlite_open(file: str, records: int) -> Seen:
    before_mb = resident_mb()
    began = METER.seconds()
    with closing(sqlite3.connect(file)) as database:
        assert database.execute("SELECT count(*) FROM sales").fetchone() == (records,)
        rows = database.execute("SELECT * FROM sales ORDER BY at DESC LIMIT ?", (SELECTED,))
        assert len([Sale(*row[1:]) for row in rows]) == SELECTED
        return Seen(METER.seconds() - began, resident_mb() - before_mb)


# -- processes ---------------------------------------------------------------------------------------------------------


def _answer(seen: Seen) -> None:
    pickle.dump(astuple(seen), sys.stdout.buffer)
    sys.stdout.flush()


async def _ask(seen: Seen) -> None:
    """Answer, and wait until the bench lets this process continue."""
    _answer(seen)
    await asyncio.to_thread(sys.stdin.buffer.readline)


@contextmanager
def _process(work: Callable[..., Any], *arguments: object) -> Iterator[Callable[[], Seen]]:
    """Run ``work`` in a new process. The block gets a function that lets it continue to its next answer."""
    command = [sys.executable, "-m", __name__, work.__name__, pickle.dumps(arguments).hex()]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0, cwd=ROOT) as process:
        assert process.stdin is not None and process.stdout is not None
        stdin = process.stdin
        stdout = process.stdout
        answers: list[Seen] = []

        def next_answer() -> Seen:
            if answers and work is _serve:
                stdin.write(b"\n")
            answers.append(Seen(*pickle.load(stdout)))
            return answers[-1]

        yield next_answer


def _run(work: Callable[..., Any], *arguments: object) -> Seen:
    with _process(work, *arguments) as answer:
        return answer()


def _start(data: Path, records: int) -> Seen:
    """Measure a start on a copy of ``data``, so that each round finds what the load has left."""
    copy = data.with_name("copy")
    shutil.copytree(data, copy)
    try:
        return _run(_open, str(copy), records)
    finally:
        shutil.rmtree(copy)


def measure(records: int) -> list[Line]:
    with tempfile.TemporaryDirectory(prefix="gossamer-bench-") as folder:
        return list(_measure(Path(folder), records))


def restarts(folder: Path, records: int) -> Iterator[Line]:
    """Measure a start and a stop at two sizes, and with many tables. It loads the directories that ``folder`` lacks."""
    tenth = records // 10
    directories = {
        (records, 1): folder / f"{records}-False",
        (tenth, 1): folder / f"{tenth}-False",
        (tenth, TABLES): folder / f"{tenth}-in-{TABLES}",
    }
    for (size, count), directory in directories.items():
        if not directory.exists():
            _run(_load, str(directory), size, False, count)
    turns = [
        {key: _run(_restart, str(directory), *key) for key, directory in directories.items()} for _ in range(1 + ROUNDS)
    ]
    del turns[0]  # it finishes what the load has left, and fills the system's cache
    reference = f"{tenth:,} in one table"
    cases = {(records, 1): f"{records:,} records", (tenth, TABLES): f"{tenth:,} in {TABLES} tables"}
    figures = (("seconds", "CPU time", "s"), ("elapsed_s", "elapsed time", "s"), ("memory_mb", "memory", "MB"))
    for key, case in cases.items():
        for attribute, figure, unit in figures:
            rounds = [getattr(turn[key], attribute) for turn in turns]
            beside = {reference: median(getattr(turn[tenth, 1], attribute) for turn in turns)}
            yield Line(f"start and stop, {case}: {figure}", rounds, unit, beside=beside, times={reference: 1 / 2})


def _measure(folder: Path, records: int) -> Iterator[Line]:
    loro_file = str(folder / "sales.loro")
    sqlite_file = str(folder / "sales.db")
    tenth = records // 10
    smaller = f"{tenth:,} records"
    loads = {"SQLite": _run(_sqlite_load, sqlite_file, records)}
    export = None
    if find_spec("loro") is not None:
        with _process(_loro_load, loro_file, records) as answer:
            loads["Loro"] = answer()
            export = answer()
    directories = {(size, killed): folder / f"{size}-{killed}" for killed in (False, True) for size in (records, tenth)}
    ours = {key: _run(_load, str(directory), *key) for key, directory in directories.items()}
    load = ours[records, False]
    beside = {who: seen.seconds for who, seen in loads.items()}
    yield Line("bulk load", [load.seconds], "s", beside=beside, times={"Loro": 1 / 1.5})
    beside = {who: seen.memory_mb for who, seen in loads.items()} | {smaller: ours[tenth, False].memory_mb}
    yield Line("most memory during it", [load.memory_mb], "MB", beside=beside)

    starts: dict[object, list[Seen]] = {}
    for _ in range(ROUNDS):
        for (size, killed), directory in directories.items():
            starts.setdefault((size, killed), []).append(_start(directory, size))
        starts.setdefault("SQLite", []).append(_run(_sqlite_open, sqlite_file, records))
        if export is not None:
            starts.setdefault("Loro", []).append(_run(_loro_open, loro_file, records))
    seconds = {key: median(seen.seconds for seen in rounds) for key, rounds in starts.items()}
    for killed, what in ((False, "start, len and select"), (True, "the same after kill -9")):
        beside = {who: seconds[who] for who in loads} | {smaller: seconds[tenth, killed]}
        rounds = [seen.seconds for seen in starts[records, killed]]
        yield Line(what, rounds, "s", beside=beside, times={"Loro": 1, smaller: 1 / 2})
    beside = {who: median(seen.memory_mb for seen in starts[who]) for who in loads}
    rounds = [seen.memory_mb for seen in starts[records, False]]
    yield Line("memory after the start", rounds, "MB", beside=beside, times={"Loro": 2})

    yield from restarts(folder, records)

    second = str(folder / "second")
    with _process(_serve, str(directories[records, False]), records) as answer:
        address = answer().address
        join = _run(_join, second, address, records, False)
        serving = answer()
        answer()
        back = _run(_join, second, address, records, True)
        steps_ms = answer().steps_ms | join.steps_ms
    beside = {} if export is None else {"Loro": export.seconds + seconds["Loro"]}
    yield Line("join, both sides", [join.seconds + serving.seconds], "s", beside=beside, times={"Loro": 1 / 3})
    beside = {} if export is None else {"Loro": export.megabytes}
    yield Line("bytes of that join", [join.megabytes], "MB", beside=beside, times={"Loro": 1})
    beside = {"that join": join.megabytes}
    yield Line(f"a return after {EDITS:,} edits", [back.megabytes], "MB", beside=beside, times={"that join": 20})
    note = ", ".join(f"{what} {took:.0f}" for what, took in steps_ms.items())
    yield Line("longest step of the loop", [max(steps_ms.values())], "ms", at_most=100, note=note)


if __name__ == "__main__":
    _answer(asyncio.run(globals()[sys.argv[1]](*pickle.loads(bytes.fromhex(sys.argv[2])))))
