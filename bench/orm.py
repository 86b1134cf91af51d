"""The same SQLAlchemy and pandas code on ``sqlite:///`` and on ``gossamer:///``.

``python -m bench.orm [SIZE] [PLACE...] [WORK...] [--json]``, on Linux, with both libraries installed. The places are
host and guest. The kinds of work are reads, sessions, bulk and frames. The default is all of them.

``SIZE`` is the number of rows in a frame, and in the table that is read. The figures are CPU time, summed over all
processes, with the background work that follows a write. The sides take turns. SQLite uses its write-ahead log, and
both sync each commit.
"""

import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from datetime import datetime, timedelta
from pathlib import Path
from random import Random
from statistics import median
from typing import Any

import pandas
from sqlalchemy import Engine, ForeignKey, create_engine, delete, func, insert, select, update
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from bench.reads import TURNS, opened, wait_until_idle
from bench.table import Line, show

PLACES = ("host", "guest")
CUSTOMERS = 1000
START = datetime(2027, 1, 4)

Work = Callable[[Engine, Any], object]


class Base(DeclarativeBase):
    pass


class Customer(Base):
    __tablename__ = "customer"

    id: Mapped[int] = mapped_column(primary_key=True)
    email: Mapped[str] = mapped_column(unique=True)
    spent: Mapped[int]


class Sale(Base):
    __tablename__ = "sale"

    id: Mapped[int] = mapped_column(primary_key=True)
    customer_id: Mapped[int] = mapped_column(ForeignKey("customer.id"), index=True)
    cents: Mapped[int]
    at: Mapped[datetime]
    note: Mapped[str]


def sale(number: int) -> dict[str, Any]:
    at = START + timedelta(seconds=number)
    return {"customer_id": number % CUSTOMERS, "cents": number % 997, "at": at, "note": f"sale number {number}"}


class Sides:
    """Two databases with the same customers. ``running`` closes them."""

    def __init__(self, running: ExitStack, place: str) -> None:
        folder = Path(running.enter_context(tempfile.TemporaryDirectory()))
        self._place = place
        _, self._cpu = running.enter_context(opened(place, folder / "data"))
        self.ours = create_engine(f"gossamer:///{folder / 'data'}?discovery=false&timeout=600")
        self.theirs = create_engine(f"sqlite:///{folder / 'lite.db'}")
        for engine in (self.ours, self.theirs):
            running.callback(engine.dispose)
            with engine.connect() as connection:
                connection.exec_driver_sql("PRAGMA journal_mode = WAL")
            Base.metadata.create_all(engine)
        self.insert(Customer, [{"id": id, "email": f"{id}@example.org", "spent": 0} for id in range(CUSTOMERS)])

    def insert(self, model: type[Base], rows: list[dict[str, Any]]) -> None:
        for engine in (self.ours, self.theirs):
            with engine.begin() as connection:
                connection.execute(insert(model), rows)

    def compare(self, what: str, times: float | None, work: Work, turns: Sequence[Sequence[Any]]) -> Line:
        """Call ``work`` on both sides with each argument of each turn. ``times`` is the highest acceptable ratio."""
        our_costs = []
        their_costs = []
        for arguments in turns:
            wait_until_idle(self._cpu)
            began = time.thread_time()
            expected = [work(self.theirs, argument) for argument in arguments]
            their_costs.append(1e3 * (time.thread_time() - began) / len(arguments))
            began = self._cpu()
            found = [work(self.ours, argument) for argument in arguments]
            wait_until_idle(self._cpu)
            our_costs.append(1e3 * (self._cpu() - began) / len(arguments))
            assert found == expected, f"{what}: the answers differ"
        ratios = [ours / theirs for ours, theirs in zip(our_costs, their_costs, strict=True)]
        note = f"{median(our_costs):,.2f} ms, SQLite {median(their_costs):,.2f} ms"
        return Line(f"{what}, {self._place}", ratios, "x", at_most=times, note=note)


def draws(end: int, count: int) -> list[list[int]]:
    rng = Random(1)
    return [[rng.randrange(end) for _ in range(count)] for _ in range(TURNS)]


def reads(sides: Sides, size: int) -> Iterator[Line]:
    def by_key(engine: Engine, id: int) -> object:
        with Session(engine) as session:
            return session.get_one(Sale, id).note

    def of_customer(engine: Engine, id: int) -> object:
        with Session(engine) as session:
            statement = select(Sale).where(Sale.customer_id == id).order_by(Sale.at).limit(50)
            return [found.cents for found in session.scalars(statement)]

    def report(engine: Engine, _: int) -> object:
        with Session(engine) as session:
            return session.execute(select(Customer.email, func.sum(Sale.cents)).join(Sale).group_by(Customer.id)).all()

    sides.insert(Sale, [{"id": id, **sale(id)} for id in range(size)])
    yield sides.compare("read by key", 1.3, by_key, draws(size, 1000))
    yield sides.compare("read 50 objects", 1.3, of_customer, draws(CUSTOMERS, 300))
    yield sides.compare(f"join and group {size:,}", 1.3, report, draws(1, 5))


def sessions(sides: Sides, size: int) -> Iterator[Line]:
    def add(engine: Engine, number: int) -> None:
        with Session(engine) as session, session.begin():
            session.add(Sale(**sale(number)))

    def sell(engine: Engine, number: int) -> object:
        with Session(engine) as session, session.begin():
            sold = Sale(**sale(number))
            customer = session.get_one(Customer, sold.customer_id, with_for_update=True)
            customer.spent += sold.cents
            session.add(sold)
            return customer.spent

    def add_many(engine: Engine, number: int) -> None:
        with Session(engine) as session, session.begin():
            session.add_all(Sale(**sale(number + more)) for more in range(1000))

    yield sides.compare("session that inserts", 3, add, draws(size, 200))
    yield sides.compare("session that reads, updates and inserts", 3, sell, draws(size, 200))
    yield sides.compare("session that inserts 1,000", 3, add_many, draws(size, 2))


def bulk(sides: Sides, size: int) -> Iterator[Line]:
    def change(engine: Engine, statement: Any) -> int:
        with engine.begin() as connection:
            return connection.execute(statement).rowcount

    sides.insert(Sale, [{"id": id, **sale(id)} for id in range(size)])
    tenths = [Sale.id % 10 == turn for turn in range(TURNS)]
    updates = [[update(Sale).where(tenth).values(cents=Sale.cents + 1)] for tenth in tenths]
    yield sides.compare(f"UPDATE of {size // 10:,}", None, change, updates)
    yield sides.compare(f"DELETE of {size // 10:,}", None, change, [[delete(Sale).where(tenth)] for tenth in tenths])


def frames(sides: Sides, size: int) -> Iterator[Line]:
    def store(engine: Engine, name: str) -> object:
        return frame.to_sql(name, engine)

    def load(engine: Engine, name: str) -> object:
        return pandas.read_sql(f"SELECT * FROM {name}", engine)["cents"].sum()

    frame = pandas.DataFrame(map(sale, range(size)))
    names = [[f"frame{turn}"] for turn in range(3)]
    yield sides.compare(f"to_sql of {size:,}", 5, store, names)
    yield sides.compare(f"read_sql of {size:,}", 1.3, load, names)


WORKS = {"reads": reads, "sessions": sessions, "bulk": bulk, "frames": frames}


def main() -> None:
    words = [word for word in sys.argv[1:] if word != "--json"]
    if unknown := [word for word in words if not word.isdigit() and word not in (*PLACES, *WORKS)]:
        sys.exit(f"unknown argument {unknown[0]!r}: give a size, or some of {', '.join((*PLACES, *WORKS))}")
    size = max(next((int(word) for word in words if word.isdigit()), 100_000), 100)
    for place in [place for place in PLACES if place in words] or PLACES:
        lines: list[Line] = []
        for work in [work for work in WORKS if work in words] or WORKS:
            with ExitStack() as running:
                lines += WORKS[work](Sides(running, place), size)
        show("orm", lines)


if __name__ == "__main__":
    main()
