"""SQLModel does not validate the constructor of a table class, or its JSON. A table and a typed value still do."""

from datetime import date
from decimal import Decimal
from functools import cache

import pydantic
import pytest

from gossamer.crdt import Document, InvalidValue
from gossamer.crdt.typed.conversion import Mismatch
from gossamer.crdt.typed.packing import pack, unpack

pytestmark = pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")

FIELDS = {"id": 1, "customer": "Ann", "day": date(2027, 1, 4), "amount": Decimal("10.00")}


@cache
def invoice_class():
    sqlmodel = pytest.importorskip("sqlmodel")

    class Invoice(sqlmodel.SQLModel, table=True):
        id: int | None = sqlmodel.Field(default=None, primary_key=True)
        customer: str = sqlmodel.Field(max_length=12)
        day: date
        amount: Decimal

    return Invoice


@pytest.mark.parametrize(
    ("fields", "name"),
    [
        (FIELDS | {"customer": "a name that is too long"}, "customer"),
        (FIELDS | {"day": "soon"}, "day"),
        ({name: value for name, value in FIELDS.items() if name != "amount"}, "amount"),
    ],
)
def test_a_record_that_breaks_a_table_class_is_refused(fields, name):
    cls = invoice_class()
    invoices = Document("a").table("t", cls)
    invoices["1"] = cls(**FIELDS)
    with pytest.raises(InvalidValue, match=name):
        invoices["2"] = cls(**fields)
    assert [invoice.model_dump() for invoice in invoices.values()] == [FIELDS]
    with pytest.raises(Mismatch, match=name):
        unpack(pack(fields), cls)


def test_a_table_class_inside_another_model_is_validated():
    cls = invoice_class()
    folder = pydantic.create_model("Folder", invoices=(list[cls], ...))
    folders = Document("a").table("t", folder)
    folders["1"] = folder(invoices=[cls(**FIELDS)])
    assert folders["1"].model_dump() == {"invoices": [FIELDS]}
    with pytest.raises(InvalidValue, match="customer"):
        folders["2"] = folder(invoices=[cls(**FIELDS | {"customer": "a name that is too long"})])


def test_a_bad_stored_record_is_listed_and_can_be_replaced():
    cls = invoice_class()
    doc = Document("a")
    doc.map("t")["1"] = {"id": 1, "customer": "a name that is too long", "day": "2027-01-04", "amount": "10.00"}
    invoices = doc.table("t", cls)
    assert "customer" in invoices.invalid()["1"]
    invoices["1"] = cls(**FIELDS)
    with invoices.edit("1") as invoice:
        invoice.amount += 1
    assert invoices.sum("amount") == 11
