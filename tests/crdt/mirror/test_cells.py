"""Indexed queries compare values as Python does, whatever SQLite would make of them."""

import enum
import sqlite3
import threading
from contextlib import closing
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import PurePosixPath
from typing import Any
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer import register_type
from gossamer.crdt import Document, InvalidValue, Range
from gossamer.crdt.tables.api.rows import Rows
from gossamer.crdt.tables.cells import cell_of, datetime_cells, is_exact
from gossamer.crdt.tables.model import model_of
from tests.crdt.test_table_merges import some

EDGES = [10**400, 2**53 + 1, Decimal(2**53 + 1), Decimal(2**53) + Decimal("1.5"), 2.0**53, 2**63, 2**63 - 1, 2**63 + 1]
numbers = (
    st.integers() | st.floats(allow_nan=False) | st.decimals(allow_nan=False) | st.booleans()
    | st.sampled_from([*EDGES, *(-edge for edge in EDGES), Decimal("-0.1"), Decimal("-0.10"), -0.1])
    | st.builds(lambda digits: Decimal(f"-1.00000000000000000000{digits}"), st.integers(0, 200))
)  # fmt: skip
texts = st.text(st.sampled_from("\0 5.aBé\uffff\U0001f600"))
WEST = timezone(timedelta(hours=-7))
zones = st.sampled_from([UTC, WEST, timezone(timedelta(minutes=330))])
long_durations = st.integers(0, 3).map(lambda microseconds: timedelta(10**8, 0, microseconds))
KINDS = [
    (st.integers() | st.sampled_from([edge for edge in EDGES if type(edge) is int]), "INTEGER"),
    (st.floats(allow_nan=False), "REAL"), (numbers.map(Decimal), "REAL"),
    (texts, "TEXT"), (st.binary(), ""), (st.dates(), "TEXT"),
    (st.timedeltas() | long_durations, "REAL"), (st.uuids(), "TEXT"), (st.datetimes(), "TEXT"), (st.times(), "TEXT"),
    (st.datetimes(datetime(2, 1, 1), datetime(9998, 1, 1), timezones=zones), "TEXT"),
    (st.times(time(6), time(16), timezones=zones), "TEXT"),
]  # fmt: skip


@pytest.mark.parametrize(("kind", "affinity"), KINDS, ids=range(len(KINDS)))
@some
@given(data=st.data())
def test_sqlite_compares_exact_cells_as_python_compares_the_values(kind, affinity, data):
    values = [it for it in data.draw(st.lists(kind, min_size=2, max_size=8)) if is_exact(it, cell_of(it))]
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute(f"CREATE TABLE t (cell {affinity})")
        database.executemany("INSERT INTO t VALUES (?)", zip(map(cell_of, values)))
        for other in values:
            found = database.execute("SELECT cell < ?1, cell = ?1 FROM t ORDER BY rowid", [cell_of(other)]).fetchall()
            assert found == [(one < other, one == other) for one in values]


@some
@given(st.lists(st.none() | st.datetimes(timezones=st.none() | zones) | st.just(datetime.max.replace(tzinfo=WEST))))
def test_datetimes_get_the_same_cells_together_as_alone(values):
    cells = [*map(cell_of, values)]
    assert datetime_cells(values) == (cells if all(map(is_exact, values, cells)) else None)


class Status(enum.Enum):
    OPEN = "b"
    DONE = "a"


EAST = timezone(timedelta(hours=5))
AWKWARD = {
    int: [0, -1, 2**63 - 1, 2**63, 2**63 + 1, 2**64 - 1],
    float | None: [None, 0.0, -0.0, 1e300, 0.1],
    Decimal: [Decimal(1) / 3, Decimal(1) / 3 + Decimal("1e-28"), Decimal("2.50"), Decimal("2.5"), Decimal("NaN")],
    str | None: [None, "", "5", "5.0", "a\0b", "a", "\U0001f600", "\uffff"],
    bytes: [b"", b"a", b"\xff"],
    bool: [True, False],
    UUID: [UUID(int=10), UUID(int=9 << 124), UUID(int=10 << 124)],
    time: [time(1, tzinfo=EAST), time(12, tzinfo=EAST), time(7, tzinfo=UTC), time(23, tzinfo=UTC), time(7)],
    datetime: [datetime(1, 1, 1, tzinfo=EAST), datetime(2027, 1, 1, tzinfo=UTC), datetime(2027, 1, 1)],
    Status | None: [None, *Status],
    tuple[Decimal, int]: [(Decimal("1.0"), 1), (Decimal(1), 1), (Decimal(2), 1)],
    list[int]: [[], [1]],
    Any: [None, 1, 1.0, True, "1", "a", b"a", 2.5, [1]],
}
MODELS = {annotation: make_dataclass("Item", [("value", annotation), ("group", int)]) for annotation in AWKWARD}


def store_unchecked(doc, model, records):
    """Store records that may mix times with and without a zone, as concurrent writes can."""
    plains = {id: model_of(model).checked(record, {}) for id, record in records.items()}
    Rows(doc, "t", model_of(model), is_restoring=True).update(plains)


def outcome(query):
    try:
        return repr(query())
    except InvalidValue:
        return InvalidValue


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("annotation", AWKWARD, ids=str)
@some
@given(rng=st.randoms(use_true_random=True))
def test_an_index_changes_no_result_and_no_refusal(annotation, rng):
    model = MODELS[annotation]
    values = rng.sample(AWKWARD[annotation], rng.randint(1, len(AWKWARD[annotation])))
    records = {str(number): model(rng.choice(values), rng.randrange(3)) for number in range(12)}
    tables = []
    for index in ((), ("value", "group")):
        doc = Document("a")
        tables.append(doc.table("t", model, index=index))
        store_unchecked(doc, model, {id: record for id, record in records.items() if record.value == record.value})
    low, high = rng.choices([None, *AWKWARD[annotation]], k=2)
    for where in ({}, {"value": low}, {"value": Range(low, high)}):
        where |= rng.choice([{}, {"group": 1}])
        options = {"order": rng.choice([None, "value", "-value", "-group"]), "limit": rng.choice([None, 12, 2])}
        plain, indexed = (outcome(lambda: table.select(where, **options)) for table in tables)  # noqa: B023
        counted = [outcome(lambda: table.count(where)) for table in tables]  # noqa: B023
        summed = [outcome(lambda: table.sum("value", where)) for table in tables]  # noqa: B023
        # With a limit, either may end before it meets a value that cannot be compared.
        assert plain == indexed or (counted[0] is InvalidValue and options["limit"] == 2), (where, options)
        assert (counted[0], summed[0]) == (counted[1], summed[1]), where


@pytest.mark.parametrize("annotation", AWKWARD, ids=str)
@some
@given(rng=st.randoms(use_true_random=True))
def test_the_count_of_a_value_follows_writes(annotation, rng):
    model = MODELS[annotation]
    values = [value for value in AWKWARD[annotation] if value == value]
    values = rng.sample(values, min(3, len(values)))
    doc = Document("a")
    table = doc.table("t", model, index=("group", "value"))
    for _ in range(6):
        table.pop(rng.choice("abcdefgh"), None)
        store_unchecked(doc, model, {id: model(rng.choice(values), 0) for id in rng.sample("abcdefgh", 3)})
        stored = [record.value for record in table.values()]
        assert [table.count({"value": value}) for value in values] == [*map(stored.count, values)]


DAYS = [date(2029, 12, 31), date(2030, 1, 1), date(2030, 1, 12), date(2030, 2, 1), date(2030, 2, 2)]
UUIDS = [UUID(int=number) for number in (1, 10, 9 << 124, 10 << 124, (1 << 124) + 11)]
FORMATS = {
    "ISO": (DAYS, date.isoformat),
    "day first": (DAYS, lambda day: day.strftime("%d.%m.%Y")),
    "sometimes ISO": (DAYS, lambda day: day.strftime("%Y-%d-%m")),
    "number": (DAYS, lambda day: -day.toordinal()),
    "list": (DAYS, lambda day: [day.day, day.month, day.year]),
    "UUID": (UUIDS, str),
}


@pytest.mark.parametrize("name", FORMATS)
def test_an_index_compares_a_registered_subclass_as_python_does(name):
    plain, encode = FORMATS[name]
    cls = type("Custom", (type(plain[0]),), {})
    custom = [cls(value.hex) if plain is UUIDS else cls.fromordinal(value.toordinal()) for value in plain]
    register_type(cls, encode, lambda stored: next(value for value in custom if encode(value) == stored))
    values = dict(zip("cadbe", custom, strict=True))
    model = make_dataclass("Item", [("value", cls)])
    table = Document("a").table("t", model, index="value")
    table.update({id: model(value) for id, value in values.items()})
    ordered = sorted(values, key=values.get)
    for wanted in (*plain, *custom):
        assert list(table.select({"value": wanted})) == [id for id in ordered if values[id] == wanted]
        assert table.count({"value": wanted}) == 1
        later = [id for id in ordered if values[id] >= wanted]
        assert list(table.select({"value": Range(wanted, None)}, order="value", limit=3)) == later[:3]


@dataclass
class Ticket:
    status: Status
    desk: str = ""
    at: datetime | None = None
    day: date | None = None


@pytest.mark.parametrize("index", [(), "status"])
def test_enums_are_ordered_by_their_values(index):
    tickets = Document("a").table("t", Ticket, index=index)
    tickets.update({"1": Ticket(Status.OPEN), "2": Ticket(Status.DONE), "3": Ticket(Status.OPEN)})
    assert list(tickets.select(order="status")) == ["2", "1", "3"]
    assert list(tickets.select(order="-status", limit=2)) == ["1", "3"]


@pytest.mark.parametrize("index", [(), "at", ("desk", "at")])
def test_a_naive_time_stops_only_the_queries_that_cover_its_record(index, caplog):
    noon = datetime(2027, 1, 4, 12, tzinfo=UTC)
    doc = Document("a")
    tickets = doc.table("t", Ticket, index=index)
    tickets.update({str(hours): Ticket(Status.OPEN, "hall", noon - timedelta(hours=hours)) for hours in range(3)})
    other = Document("b")
    other.table("t", Ticket)["naive"] = Ticket(Status.OPEN, "cellar", datetime(2027, 1, 4))
    doc.join(other.snapshot())
    recent = Range(noon - timedelta(hours=1), None)
    assert tickets.count({"at": recent, "desk": "hall"}) == 2
    assert list(tickets.select({"desk": "hall"}, order="at", limit=1)) == ["2"]
    with pytest.raises(InvalidValue, match="'naive'"):
        tickets.count({"at": recent})
    assert not caplog.messages


@pytest.mark.usefixtures("small_blocks")
def test_tables_and_fields_may_have_names_that_sqlite_refuses_or_confuses():
    model = make_dataclass("Odd", [("a", int), ("A", int), ("_id", int), ("rowid", int)])
    doc = Document("a")
    keys = ["t", "T", "sqlite_x", 'a"b', "", "mirror:notes", "\0"]
    ids = ["", "a", "é" * 20, "x" * 300, "a\0"]
    for number, key in enumerate(keys):
        doc.table(key, model, index=("a", "A", "_id")).update({id: model(number, -number, 7, 7) for id in ids})
    for number, key in enumerate(keys):
        assert list(doc.table(key, model).where(a=number, A=-number, _id=7)) == sorted(ids)


def test_a_kept_error_does_not_keep_an_index_from_being_extended():
    doc = Document("a")
    tickets = doc.table("t", Ticket, index="desk")
    tickets.update({str(number): Ticket(Status.OPEN, at=datetime(2027, 1, 4)) for number in range(9)})
    with pytest.raises(InvalidValue) as kept:
        tickets.select({"at": Range(datetime(2027, 1, 1, tzinfo=UTC), None)}, order="desk", limit=1)
    assert doc.table("t", Ticket, index="status").count({"status": Status.OPEN}) == 9, kept


def test_threads_may_query_a_document_without_a_node_at_once():
    tickets = Document("a").table("t", Ticket, index="desk")
    tickets.update({str(number): Ticket(Status.OPEN, "ab"[number % 2]) for number in range(1000)})
    counts = []
    threads = [threading.Thread(target=lambda: counts.append(tickets.count({"desk": "a"}))) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert counts == [500] * 4


@pytest.mark.parametrize("cls", [PurePosixPath, IPv4Address])
def test_a_path_or_an_address_is_found_without_building_the_other_records(cls):
    built = []
    model = make_dataclass("Item", [("value", cls)], namespace={"__post_init__": lambda item: built.append(item.value)})
    table = Document("a").table("t", model, index="value")
    values = {str(number): cls(f"10.0.0.{number}") for number in range(20)}
    table.update({id: model(value) for id, value in values.items()})
    assert list(table.where(value=values["3"])) == ["3"]
    built.clear()
    assert list(table.where(value=values["7"])) == ["7"]
    assert built == [values["7"]]
