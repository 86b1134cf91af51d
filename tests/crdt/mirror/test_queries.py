"""``select``, ``count`` and ``sum`` equal the same query in plain Python, with any index."""

import logging
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.crdt import Document, InvalidValue, Range
from gossamer.crdt.tables.unfit import CAUSES_MAX
from tests.crdt.models import Colour, send
from tests.crdt.queries import VALUES, Query, Sale, some_fields
from tests.crdt.test_table_merges import some

ANY = Range(None, None)


@dataclass
class SaleOfAnyPayment(Sale):
    paid: str = "cash"


@some
@given(st.randoms(use_true_random=True))
def test_queries_follow_writes_merges_and_rollbacks(rng):
    docs = [Document(actor) for actor in "ab"]
    ids = [str(number) for number in range(rng.choice([3, 25]))]
    docs[0].table("t", Sale).update({id: Sale(**some_fields(rng)) for id in ids})
    indexes = [rng.sample(list(VALUES), rng.choice([0, 2, len(VALUES)])) for _ in docs]
    for _ in range(30):
        at = rng.randrange(2)
        doc = docs[at]
        table = doc.table("t", Sale, index=indexes[at])
        id = rng.choice(ids)
        match rng.choice(["put", "put", "delete", "spoil", "send", "roll back"]):
            case "put":
                table[id] = Sale(**some_fields(rng))
            case "delete" if id in table:
                del table[id]
            case "spoil" if id in table:
                doc.map("t").map(id)["paid"] = "voucher"
            case "send":
                send(docs[1 - at], doc, by_snapshot=rng.random() < 0.3)
            case "roll back":
                with pytest.raises(ZeroDivisionError), doc.transaction():
                    table[id] = Sale(**some_fields(rng))
                    Query.drawn(rng).answered(doc.table("t", Sale, strict=False))
                    raise ZeroDivisionError
        stored = doc.get("t")
        unfit = {id for id in ids if id in table and stored[id]["paid"] == "voucher"}
        as_text = doc.table("t", SaleOfAnyPayment)
        records = {id: Sale(**vars(as_text[id])) for id in ids if id in table}
        fitting = {id: sale for id, sale in records.items() if id not in unfit}
        nulled = records | {id: replace(records[id], paid=None) for id in unfit}
        lenient = doc.table("t", Sale, index=indexes[at], strict=False)
        for _ in range(3):
            query = Query.drawn(rng)
            selected, count, total = query.expected(nulled)
            assert query.answered(lenient) == (query.expected(fitting)[0], count, total), query
            reads_unfit = unfit and (query.where.get("paid", ANY) != ANY or query.order in ("paid", "-paid"))
            if reads_unfit or unfit.intersection(dict(selected)):
                with pytest.raises(InvalidValue, match=r"t\.\d+\.paid: .*invalid\(\).*strict=False"):
                    table.select(query.where, **query.options)
            else:
                assert query.answered(table) == (selected, count, total), query


def test_an_indexed_query_decodes_only_its_result():
    @dataclass
    class Reading:
        sensor: str
        at: int

        def __post_init__(self):
            decoded.append(self.at)

    decoded = []
    readings = Document("a").table("t", Reading, index=("sensor", "at"))
    readings.update({f"r{at}": Reading("ab"[at % 2], at) for at in range(200)})
    readings.count({"at": 0})  # the class has code, so it checks each record once
    decoded.clear()
    assert list(readings.select({"sensor": "a"}, order="-at", limit=2)) == ["r198", "r196"]
    assert readings.count({"sensor": "b", "at": Range(10, 20)}) == 5
    assert readings.sum("at", {"at": Range(None, 4)}) == 6
    assert decoded == [198, 196]


@pytest.mark.parametrize("index", [(), "at"])
def test_times_with_and_without_a_zone_are_not_compared_in_silence(index):
    sales = Document("a").table("t", Sale, index=index)
    sale = sales["aware"] = Sale(**some_fields(Random(1)))
    naive = datetime(2026, 1, 1)
    with pytest.raises(InvalidValue, match=r"'aware'.* with .*zone.*range.*without"):
        sales.count({"at": Range(naive, None)})
    with pytest.raises(InvalidValue, match=r"naive.at: .*no time zone.*'aware'"):
        sales["naive"] = replace(sale, at=naive)
    assert not sales.where(at=naive)


@pytest.mark.parametrize(
    ("query", "text"),
    [
        (lambda sales: sales.select({"price": 1, "cents": 1}), "has no field 'cents'"),
        (lambda sales: sales.select(order="-cents"), "has no field 'cents'"),
        (lambda sales: sales.select(order=["at"]), "must be a field name"),
        (lambda sales: sales.select(order="tags"), "unorderable"),
        (lambda sales: sales.select(limit=-1), "limit must be a non-negative integer"),
        (lambda sales: sales.select(offset=None), "offset must be a non-negative integer"),
        (lambda sales: sales.select("till"), "a dict keyed by field"),
        (lambda sales: sales.count({"at": Range(date(2026, 1, 1), None)}), "must have its type, datetime$"),
        (lambda sales: sales.count({"day": Range(datetime.now(UTC), None)}), "must have its type, date$"),
        (lambda sales: sales.count({"till": Range(1, 2)}), "till: "),
        (lambda sales: sales.count({"paid": Range(Colour.RED, None)}), "unorderable"),
        (lambda sales: sales.sum("till"), "needs numbers or durations"),
    ],
)
def test_a_wrong_query_is_refused(query, text):
    sales = Document("a").table("t", Sale)
    sales["x"] = Sale(**some_fields(Random(1)))
    with pytest.raises(InvalidValue, match=text):
        query(sales)


def test_limits_are_read_as_their_field_and_an_empty_sum_has_its_type():
    sales = Document("a").table("t", Sale)
    assert [repr(sales.sum(name)) for name in ("price", "took", "units")] == [*map(repr, (Decimal(0), timedelta(), 0))]
    sales["x"] = Sale(**some_fields(Random(1)) | {"price": Decimal("0.1"), "day": date(2026, 5, 1), "units": 2})
    assert sales.count({"price": Range(0.1, 1), "day": Range("2026-05-01", None), "units": Range(1.5, 2.5)}) == 1


def with_unfit_sales():
    doc = Document("a")
    doc.table("sales", Sale).update({id: Sale(**some_fields(Random(1)) | {"units": 2}) for id in "abcd"})
    for id, field, value in (("a", "paid", "voucher"), ("b", "paid", "voucher"), ("c", "day", "31.12.")):
        doc.map("sales").map(id)[field] = value
    return doc


@pytest.mark.parametrize("strict", [None, True, False])
def test_a_record_that_does_not_fit_counts_and_stops_only_the_queries_that_read_its_fault(strict):
    sales = with_unfit_sales().table("sales", Sale, strict=strict)
    assert (len(sales), sales.count(), sales.sum("units"), list(sales)) == (4, 4, 8, [*"abcd"])
    assert list(sales.invalid()) == [*"abc"]
    assert sales.select(order="-id", limit=1) == {"d": sales["d"]}
    queries = [sales.select, lambda: dict(sales.items()), lambda: sales.count({"paid": sales["d"].paid})]
    if strict is False:
        assert [query() for query in queries] == [{"d": sales["d"]}, {"d": sales["d"]}, 2]
        return
    for query in queries:
        with pytest.raises(InvalidValue, match=r"sales\.a\.paid: .*invalid\(\).*strict=False"):
            query()


def test_a_record_that_fill_skips_is_logged_once_for_each_cause(caplog):
    @dataclass
    class TaxedSale(Sale):
        tax: int = 0

    doc = with_unfit_sales()
    sales = doc.table("sales", TaxedSale)
    with caplog.at_level(logging.WARNING, "gossamer"):
        assert [sales.fill("tax", lambda _: 7) for _ in range(2)] == [1, 0]
    assert sorted("voucher" in text for text in caplog.messages) == [False, True]

    for number in range(2 * CAUSES_MAX):
        doc.map("sales").map("a")["paid"] = str(number)
        sales.fill("tax", lambda _: 7)
    assert len(caplog.messages) == CAUSES_MAX


def test_a_model_that_holds_the_values_of_enums_is_queried_by_either():
    pydantic = pytest.importorskip("pydantic")

    class Paint(pydantic.BaseModel, use_enum_values=True):
        colour: Colour

    paints = Document("a").table("t", Paint)
    paints["x"] = Paint(colour=Colour.BLUE)
    assert [paints.count({"colour": wanted}) for wanted in (Colour.BLUE, 1, Colour.RED)] == [1, 1, 0]
