"""A query that reads all records stores its fields in the mirror, and that changes no answer."""

import enum
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Literal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.crdt import Document, InvalidValue, Range
from gossamer.crdt.tables.flat import plain_records
from gossamer.crdt.tables.index import index_of
from gossamer.crdt.tables.model import model_of
from tests.crdt.queries import Size
from tests.crdt.test_table_cells import AWKWARD, EAST, store_unchecked
from tests.crdt.test_table_merges import some

pytestmark = pytest.mark.usefixtures("small_blocks", "scanned_fields")


class Level(enum.StrEnum):
    LOW = "low"
    HIGH = "high"

    def __lt__(self, other):
        return self is Level.LOW and other is Level.HIGH


NOON = datetime(2027, 1, 4, 12, tzinfo=UTC)
VALUES = AWKWARD | {
    str: ["a", "é", "x" * 256, "x" * 257, "x" * 258, "y"],
    float: [0.1, 1e16, -1e16, 1.0],
    bool | None: [None, True, False],
    date | None: [None, date(999, 1, 1), date(2027, 1, 1)],
    datetime | None: [None, NOON, NOON.astimezone(EAST), NOON.replace(microsecond=1)],
    timedelta: [timedelta(-1), timedelta(10**8), timedelta(10**8, 0, 1)],
    Literal["10", "9"]: ["10", "9"],
    Size: [*Size],
    Level: [*Level],
}
TIMES = [NOON] * 9 + [NOON.replace(tzinfo=None)]  # a range fails on the last
MODELS = {kind: make_dataclass("Item", [("value", kind), ("group", int), ("at", datetime)]) for kind in VALUES}


def outcomes(table, where, options):
    found = []
    for query in (
        lambda: table.select(where, **options),
        lambda: table.count(where),
        lambda: table.sum("value", where),
    ):
        try:
            found.append(repr(query()))
        except InvalidValue as error:
            found.append(str(error))
    return found


@pytest.mark.parametrize("annotation", VALUES, ids=str)
@some
@given(rng=st.randoms(use_true_random=True))
def test_stored_fields_change_no_result_no_type_and_no_error(annotation, rng):
    model = MODELS[annotation]
    values = [value for value in VALUES[annotation] if value == value]
    values = rng.sample(values, rng.randint(1, len(values)))
    index = rng.choice([(), (), "group", "at", "value"])
    docs = [Document("a"), Document("a")]
    plain, scanned = (doc.table("t", model, index=index) for doc in docs)
    for count in [12] + [1] * 11:
        deleted, *ids = rng.sample("abcdefghijklmn", count + 1)
        written = {id: model(rng.choice(values), rng.randrange(3), rng.choice(TIMES)) for id in ids}
        for doc, table in zip(docs, (plain, scanned), strict=True):
            store_unchecked(doc, model, written)
            table.pop(deleted, None)
        low, high = rng.choices([None, *VALUES[annotation]], k=2)
        where = rng.choice([{}, {"value": low}, {"value": Range(low, high)}])
        where |= rng.choice([{}, {}, {"group": 1}, {"at": Range(NOON, None)}])
        order = rng.choice([None, "-id", "value", "-value", "-group", "at"])
        options = {"order": order, "limit": rng.choice([None, 0, 2, 12]), "offset": rng.choice([0, 1])}
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("gossamer.crdt.tables.scanned_fields.FIELDS_MAX", 0)
            expected = outcomes(plain, where, options)
        assert outcomes(scanned, where, options) == expected, (where, options)


@dataclass
class Order:
    shop: int
    cents: int = 0
    price: Decimal = Decimal(1)
    took: timedelta = timedelta(1)
    terms: str = "x" * 300
    tags: set[str] = field(default_factory=set)
    serial: int = field(default_factory=lambda: 1)


def orders_in(doc):
    orders = doc.table("t", Order, index="shop")
    orders.update({str(number): Order(number % 2, number) for number in range(20)})
    return orders


def stored_fields(doc, model=Order):
    return list(index_of(doc, "t", model_of(model)).table.summary.scanned)


@pytest.mark.parametrize(
    ("query", "fields"),
    [
        (lambda orders: orders.where(cents=3), ["cents"]),
        (lambda orders: orders.sum("cents"), ["cents"]),
        (lambda orders: orders.select(order="-took", limit=2), ["took"]),
        (lambda orders: orders.sum("price", {"cents": 3}), ["cents"]),
        (lambda orders: orders.sum("cents", {"shop": 1}), []),
        (lambda orders: orders.select({"cents": 3}, limit=1), []),
        (lambda orders: orders.select({"cents": 3}, order="shop", limit=1), []),
        (lambda orders: orders.count({"cents": 3, "price": Range(0, 2)}), []),
        (lambda orders: orders.sum("took"), []),
        (lambda orders: orders.where(price=1, terms="", tags=set(), serial=1), []),
    ],
)
def test_only_a_query_that_reads_all_records_stores_fields_and_only_useful_ones(query, fields):
    doc = Document("a")
    query(orders_in(doc))
    assert stored_fields(doc) == fields


def test_a_repeated_query_reads_no_record_to_find_its_result(monkeypatch):
    orders = orders_in(Document("a"))
    orders.sum("cents")
    monkeypatch.delattr("gossamer.crdt.tables.index.plain_records")
    assert orders.sum("cents", {"shop": 1}) == 100
    assert orders.count({"cents": Range(5, 8)}) == 3
    assert list(orders.select({"cents": 7}, limit=1)) == ["7"]
    assert list(orders.select(order="-cents", limit=2)) == ["19", "18"]


def test_an_interrupted_query_leaves_no_half_filled_field(monkeypatch):
    def read(doc, key, ids):
        if "12" in ids:
            raise KeyboardInterrupt
        return plain_records(doc, key, ids)

    orders = orders_in(Document("a"))
    len(orders)
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr("gossamer.crdt.tables.index.plain_records", read)
        orders.sum("cents")
    orders.update({"0": Order(0, 1000), "new": Order(0, 10)})
    assert orders.sum("cents") == 1200


def test_a_default_of_another_type_still_gives_a_sum_that_type():
    doc = Document("a")
    orders_in(doc)
    later = make_dataclass("Later", [("fee", int, 1.0)])
    assert repr(doc.table("t", later).sum("fee")) == "20.0"
    assert stored_fields(doc, later) == ["fee"]


@pytest.mark.parametrize("way", ["__post_init__", "property", "factory", "validator", "optional validator"])
def test_a_field_that_the_model_computes_is_computed_for_each_query(way):
    def current(_=None):
        return fee

    match way:
        case "__post_init__":
            methods = {way: lambda record: setattr(record, "fee", fee)}
            model = make_dataclass("Later", [("fee", int, 0)], namespace=methods)
        case "property":
            model = make_dataclass("Later", [("fee", int, 0)])
            model.fee = property(current, lambda *_: None)
        case "factory":
            model = make_dataclass("Later", [("fee", int, field(default_factory=current))])
        case _:
            pydantic = pytest.importorskip("pydantic")
            checked = Annotated[int, pydantic.AfterValidator(current)]
            model = pydantic.create_model("Later", cents=(checked if way == "validator" else checked | None, ...))
    doc = Document("a")
    orders_in(doc)
    for fee in (1, 2, 3):
        assert doc.table("t", model).sum("cents" if "validator" in way else "fee") == 20 * fee
