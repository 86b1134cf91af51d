"""Writes to a table beside SQLite, through each way to a node.

``python -m bench.writes [SIZE] [PLACE...] [WORK...] [--json]``, on Linux. The places are node, host, guest, join and
import. The kinds of work are single, async, batch, delete, transaction and processes. The default is all of them.

``SIZE`` is the number of records in the large transaction. A batch has a hundredth of that, and the other counts shrink
with it too. The figures are CPU time, summed over all processes, with the background work that follows a write. The
sides take turns. Both have the same indexes, and sync each commit.
"""

import csv
import json
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from bench.reads import INDEXED, TURNS, Flat, Lite, Nested, Orders, async_table, cpu_time, opened, wait_until_idle
from bench.table import Line, show
from gossamer import Client, InvalidValue, Node

PLACES = ("node", "host", "guest", "join", "import")
WORKS = ("single", "async", "batch", "delete", "transaction", "processes")
PROCESSES = 4
FIRST = "first"  # the id of the record that all small transactions update
BATCH_TARGETS = {Flat: 2.5, Nested: 20}

Side = Callable[[Any], object]


class Sides:
    """One table of orders in SQLite, and one that ``place`` reaches. ``running`` closes them."""

    def __init__(self, running: ExitStack, place: str, model: type, size: int) -> None:
        self.folder = Path(running.enter_context(tempfile.TemporaryDirectory()))
        self.place = place
        self.lite = Lite(self.folder / "lite.db", model)
        running.enter_context(closing(self.lite.database))
        self.owner, self._cpu = running.enter_context(opened(place, self.folder / "data"))
        self.orders = self.owner.table("orders", model, index=INDEXED)
        self._source = Orders(model, size)
        self._made = 0
        first = self.new_orders(20)
        self.orders.update(first)
        self.lite.insert(first)
        self.check()

    def new_orders(self, count: int) -> dict[str, Any]:
        numbers = range(self._made, self._made + count)
        self._made += count
        return {self._source.new_id(): self._source.order(number) for number in numbers}

    def transaction(self) -> Any:
        return (self.owner.space() if self.place == "node" else self.owner).transaction()

    def flush(self) -> None:
        """Only a node's own writes return before they are on disk."""
        if self.place == "node":
            self.owner.space().flush()

    def check(self) -> None:
        statement = "SELECT count(*) AS orders, sum(cents) AS cents FROM orders"
        assert self.owner.sql(statement) == self.lite.sql(statement), "the tables differ"

    def cpu(self) -> float:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return self._cpu() + commands.ru_utime + commands.ru_stime

    def compare(self, what: str, times: float | None, ours: Side, theirs: Side, turns: Sequence[Sequence[Any]]) -> Line:
        """Call both sides with each argument of each turn. ``times`` is the highest acceptable ratio."""
        our_costs = []
        their_costs = []
        for arguments in turns:
            wait_until_idle(self.cpu)
            began = time.thread_time()
            for argument in arguments:
                theirs(argument)
            their_costs.append(1e3 * (time.thread_time() - began) / len(arguments))
            began = self.cpu()
            for argument in arguments:
                ours(argument)
                self.flush()
            wait_until_idle(self.cpu)
            our_costs.append(1e3 * (self.cpu() - began) / len(arguments))
        self.check()
        ratio = median(our_costs) / median(their_costs)
        note = f"{median(our_costs):,.2f} ms, SQLite {median(their_costs):,.2f} ms"
        return Line(f"{what}, {self.place}", [ratio], "x", at_most=times, note=note)


def single_writes(sides: Sides, size: int) -> Iterator[Line]:
    def our_insert(order: dict[str, Flat]) -> None:
        ((id, record),) = order.items()
        sides.orders[id] = record

    def our_update(id: str) -> None:
        with sides.orders.edit(id) as order:
            order.cents += 1

    def their_update(id: str) -> None:
        with sides.lite.database as database:
            _, order = next(sides.lite.records("WHERE _id = ?", id))
            database.execute("UPDATE orders SET cents = ? WHERE _id = ?", (order.cents + 1, id))

    count = min(max(size // 100, 50), 500)
    turns = [[sides.new_orders(1) for _ in range(count)] for _ in range(TURNS)]
    is_local_client = sides.place in ("host", "guest")
    yield sides.compare("insert", 6 if is_local_client else None, our_insert, sides.lite.insert, turns)
    ids = [[id for order in turn for id in order] for turn in turns]
    yield sides.compare("update", 8 if is_local_client else None, our_update, their_update, ids)


def async_inserts(sides: Sides, size: int) -> Iterator[Line]:
    """A further guest under asyncio. Each of its turns is one call, so the figures are for all its inserts."""

    async def ours(orders: dict[str, Flat]) -> None:
        for id, record in orders.items():
            await table.put(id, record)

    def theirs(orders: dict[str, Flat]) -> None:
        for id, record in orders.items():
            sides.lite.insert({id: record})

    count = min(max(size // 100, 50), 500)
    turns = [[sides.new_orders(count)] for _ in range(TURNS)]
    with async_table(sides.folder / "data", Flat) as (runner, table):
        yield sides.compare(f"{count} async inserts", 6, lambda orders: runner.run(ours(orders)), theirs, turns)


def batches(sides: Sides, model: type, size: int) -> Iterator[Line]:
    count = size // 100
    turns = [[sides.new_orders(count)] for _ in range(TURNS)]
    what = f"batch of {count:,} {model.__name__.lower()}"
    yield sides.compare(what, BATCH_TARGETS[model], sides.orders.update, sides.lite.insert, turns)


def deletes(sides: Sides, size: int) -> Iterator[Line]:
    def ours(ids: list[str]) -> None:
        with sides.transaction():
            for id in ids:
                del sides.orders[id]

    def theirs(ids: list[str]) -> None:
        with sides.lite.database as database:
            database.executemany("DELETE FROM orders WHERE _id = ?", zip(ids, strict=True))

    count = size // 100
    turns = []
    for _ in range(TURNS):
        orders = sides.new_orders(count)
        sides.orders.update(orders)
        sides.lite.insert(orders)
        turns.append([[*orders]])
    yield sides.compare(f"delete {count:,} atomically", 10, ours, theirs, turns)


def large_transactions(sides: Sides, size: int) -> Iterator[Line]:
    costs = []

    def ours(orders: dict[str, Flat]) -> None:
        began = sides.cpu()
        with sides.transaction():
            sides.orders.update(orders)
        sides.flush()
        costs.append(sides.cpu() - began)

    for count, times in ((size // 10, None), (size, 4)):
        what = f"transaction of {count:,} flat"
        try:
            yield sides.compare(what, times, ours, sides.lite.insert, [[sides.new_orders(count)]])
        except InvalidValue as refused:
            yield Line(f"{what}, {sides.place}", [float("nan")], "x", note=f"refused: {refused}")
            return
    yield Line(f"ten times the transaction, {sides.place}", [costs[1] / costs[0]], "x", at_most=12)


def whole_updates(sides: Sides, size: int) -> Iterator[Line]:
    def ours(orders: dict[str, Flat]) -> None:
        with sides.transaction():
            sides.orders.update(orders)

    def theirs(orders: dict[str, Flat]) -> None:
        with sides.lite.database as database:
            changes = [(order.cents, id) for id, order in orders.items()]
            database.executemany("UPDATE orders SET cents = ? WHERE _id = ?", changes)

    orders = sides.new_orders(size // 10)
    sides.orders.update(orders)
    sides.lite.insert(orders)
    turns = [[{id: replace(order, cents=turn) for id, order in orders.items()}] for turn in range(3)]
    yield sides.compare(f"update {len(orders):,} atomically", None, ours, theirs, turns)


def imports(sides: Sides, model: type, size: int) -> Iterator[Line]:
    """The figure includes the start of the command. SQLite gets the records without a file."""

    def ours(load: tuple[dict[str, Any], Path]) -> None:
        command = [sys.executable, "-m", "gossamer", "table", "import", "orders", str(load[1]), "--id", "id"]
        options = ["--model", f"bench.reads:{model.__name__}", "--data", str(sides.folder / "data")]
        subprocess.run([*command, *options], check=True, stdout=subprocess.DEVNULL)

    orders = sides.new_orders(size if model is Flat else size // 10)
    path = sides.folder / ("orders.csv" if model is Flat else "orders.jsonl")
    with path.open("w", newline="") as file:
        if model is Flat:
            rows = [{"id": id, **asdict(order)} for id, order in orders.items()]
            writer = csv.DictWriter(file, rows[0])
            writer.writeheader()
            writer.writerows(rows)
        else:
            for id, order in orders.items():
                print(json.dumps({"id": id, **order.model_dump(mode="json")}), file=file)
    what = f"file of {len(orders):,} {model.__name__.lower()}"
    yield sides.compare(what, None, ours, lambda load: sides.lite.insert(load[0]), [[(orders, path)]])


def measure(place: str, works: Sequence[str], size: int) -> Iterator[Line]:
    """Each kind of work gets new tables, so that it does not pay for the compaction of an earlier one."""
    plans: list[tuple[str, type, Callable[..., Iterator[Line]]]]
    if place == "import":
        plans = [("batch", model, partial(imports, model=model)) for model in (Flat, Nested)]
    else:
        plans = [
            ("single", Flat, single_writes),
            ("batch", Flat, partial(batches, model=Flat)),
            ("batch", Nested, partial(batches, model=Nested)),
            ("delete", Flat, deletes),
            ("transaction", Flat, large_transactions),
            ("transaction", Flat, whole_updates),
            *([("async", Flat, async_inserts)] if place == "guest" else []),
        ]
    for work, model, run in plans:
        if work in works:
            with ExitStack() as running:
                yield from run(Sides(running, place, model, size), size=size)


# -- four processes --------------------------------------------------------------------------------------------------


def sell(folder: Path) -> None:
    """Be one of the processes. Each line of its input names a side, and a number of transactions."""
    lite = Lite(folder / "lite.db", Flat)
    source = Orders(Flat, 1000)
    with closing(lite.database), Client(data=folder / "data", node={"discovery": False}, timeout=600) as client:
        orders = client.table("orders", Flat, index=INDEXED)

        def ours() -> None:
            with client.transaction():
                with orders.edit(FIRST) as first:
                    first.cents += 1
                orders[f"sale {first.cents}"] = source.order(first.cents)

        def theirs() -> None:
            lite.database.execute("BEGIN IMMEDIATE")
            _, first = next(lite.records("WHERE _id = ?", FIRST))
            lite.database.execute("UPDATE orders SET cents = ? WHERE _id = ?", (first.cents + 1, FIRST))
            lite.insert({f"sale {first.cents + 1}": source.order(first.cents + 1)})

        print(flush=True)
        for line in sys.stdin:
            side, count = line.split()
            for _ in range(int(count)):
                (ours if side == "ours" else theirs)()
            print(flush=True)


def small_transactions(size: int) -> Iterator[Line]:
    """Each transaction reads a record, updates it, and inserts another. The first process is the host."""
    count = min(max(size // 400, 25), 250)
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as running:
        first = {FIRST: Orders(Flat, 1000).order(0)}
        lite = Lite(Path(scratch, "lite.db"), Flat)
        with closing(lite.database), Node(data=Path(scratch, "data"), discovery=False) as node:
            lite.insert(first)
            node.table("orders", Flat, index=INDEXED).update(first)
        command = [sys.executable, "-m", "bench.writes", "--sell", scratch]
        sellers: list[Any] = []
        for _ in range(PROCESSES):
            seller = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            sellers.append(running.enter_context(seller))
            sellers[-1].stdout.readline()
        cpu = partial(cpu_time, [seller.pid for seller in sellers])
        rates: dict[str, list[float]] = {"ours": [], "theirs": []}
        costs: dict[str, list[float]] = {"ours": [], "theirs": []}
        for side in [*rates] * TURNS:
            wait_until_idle(cpu)
            began, cpu_before = time.monotonic(), cpu()
            for each in sellers:
                print(side, count, file=each.stdin, flush=True)
            assert all(each.stdout.readline() for each in sellers), "a process has failed"
            rates[side].append(count * PROCESSES / (time.monotonic() - began))
            costs[side].append(1e3 * (cpu() - cpu_before) / count / PROCESSES)
    yield Line(
        f"small transactions, {PROCESSES} processes",
        rates["ours"],
        "/s",
        beside={"SQLite": median(rates["theirs"])},
        times={"SQLite": 1 / 8},
        note=f"CPU time {median(costs['ours']):.2f} ms, SQLite {median(costs['theirs']):.2f} ms",
    )


def main() -> None:
    words = [word for word in sys.argv[1:] if not word.startswith("--")]
    if "--sell" in sys.argv:
        sell(Path(words[0]))
        return
    if unknown := [word for word in words if not word.isdigit() and word not in (*PLACES, *WORKS)]:
        sys.exit(f"unknown argument {unknown[0]!r}: give a size, or some of {', '.join((*PLACES, *WORKS))}")
    size = max(next((int(word) for word in words if word.isdigit()), 100_000), 100)
    works = [work for work in WORKS if work in words] or WORKS
    for place in [place for place in PLACES if place in words] or PLACES:
        if lines := [*measure(place, works, size)]:
            show("writes", lines)
    if "processes" in works:
        show("writes", small_transactions(size))


if __name__ == "__main__":
    main()
