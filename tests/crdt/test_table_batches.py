"""Many records are converted as each of them would be alone, and the code of a model runs no more often for that."""

import enum
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any, Literal
from uuid import UUID

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer import InvalidValue
from gossamer.crdt import Document
from gossamer.crdt.core import rows
from gossamer.crdt.core.blocks import flag_of_value, flags_of_values
from gossamer.crdt.core.value import pack
from tests.crdt.models import LIBRARIES, Colour, Item


@dataclass
class Stamped:
    name: str
    version: int = field(default=2, init=False)


class Terse(msgspec.Struct, omit_defaults=True):
    name: str = "tea"


VALUES = {  # each is also tried in the fields of all other types
    int: 1,
    float: 1.5,
    str | None: "1.50",
    bytes: b"x",
    Decimal: Decimal("1.50"),
    datetime: datetime(2027, 1, 4, tzinfo=UTC),
    date: date(2027, 1, 4),
    UUID: UUID(int=1),
    Colour: Colour.BLUE,
    Literal["a", 2]: "a",
    set[Colour]: {Colour.RED},
    list[int]: [1],
    tuple[int, str]: (1, "a"),
    Item: Item("tea", 1, "cup"),
    Stamped: Stamped("tea"),
    Terse | None: Terse(),
    dict[str, Stamped]: {"a": Stamped("tea")},
    dict[int, str]: {1: "a"},
    Any: {"a": [1]},
}


def model_of(library, annotation, check=None):
    """Return a model with the field ``value``. ``check`` is its validator."""
    if library == "pydantic":
        pydantic = pytest.importorskip("pydantic")
        validators = {"check": pydantic.model_validator(mode="after")(lambda it: check(it) or it)} if check else {}
        model = pydantic.create_model("Record", value=(annotation, ...), __validators__=validators)
    else:
        define = msgspec.defstruct if library == "msgspec" else make_dataclass
        model = define("Record", [("value", annotation)], namespace={"__post_init__": check} if check else {})
    return model


def outcome(model, write):
    doc = Document("a")
    table = doc.table("t", model)
    try:
        write(table)
    except InvalidValue as wrong:
        return str(wrong)
    assert repr(table.where()) == repr({id: table[id] for id in table})
    return doc.digest(), repr(table["a"])


@pytest.mark.parametrize("library", ["dataclasses", "msgspec"])
@pytest.mark.parametrize("annotation", VALUES, ids=str)
def test_an_update_stores_and_refuses_what_assignments_do(library, annotation):
    model = model_of(library, annotation)
    for value in VALUES.values():
        records = {"a": model(VALUES[annotation]), "b": model(value)}
        together = outcome(model, lambda table, records=records: table.update(records))
        assert together == outcome(
            model, lambda table, records=records: [*map(table.__setitem__, "ab", records.values())]
        )


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_validator_runs_once_for_each_record_even_beside_an_invalid_one(library):
    checked = []
    refused = set()

    def check(record):
        checked.append(record.value)
        if record.value in refused:
            raise ValueError("refused")

    model = model_of(library, int, check)
    records = {str(number): model(value=number) for number in range(4)}
    doc = Document("a")
    table = doc.table("t", model, strict=False)
    checked.clear()
    table.update(records)
    assert checked == [0, 1, 2, 3]

    checked.clear()
    refused.add(2)
    with pytest.raises(InvalidValue, match=r"(?s)^2: .*refused"):
        doc.table("other", model).update(records)
    again = [2] if library == "pydantic" else []  # a strict model might accept it as JSON
    assert checked == [0, 1, 2, *again]

    checked.clear()
    assert [id for id, _ in table.items()] == ["0", "1", "3"]
    assert sorted(checked) == [0, 1, 2, *again, 3]


def test_so_does_the_hook_of_an_enum():
    asked = []

    class Size(enum.Enum):
        SMALL = "small"

        @classmethod
        def _missing_(cls, value):
            asked.append(value)
            return cls.SMALL if value == "S" else None

    doc = Document("a")
    doc.table("t", model_of("dataclasses", str)).update({id: model_of("dataclasses", str)(id) for id in "SX"})
    assert list(dict(doc.table("t", model_of("dataclasses", Size), strict=False).items())) == ["S"]
    assert sorted(asked) == ["S", "X"]


@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.parametrize("annotation", [list[int], Any])
def test_a_record_shares_no_list_with_the_version_that_an_edit_has_read(library, annotation):
    model = model_of(library, annotation)
    table = Document("a").table("t", model)
    table["a"] = model(value=[1])
    with table.edit("a") as record:
        record.value.append(2)
    assert table["a"].value == [1, 2]


@given(
    st.lists(st.text(max_size=3), min_size=1, max_size=5, unique=True).map(tuple),
    st.sampled_from([None, -1, 2.5, "ä", b"", [1], {"b": 1, "a": {"d": 1, "c": 2}}]),
    st.integers(1, 1 << 40),
)
def test_a_large_batch_of_rows_has_the_bytes_of_single_ones(names, value, first):
    records = [[value, *range(number, number + len(names) - 1)] for number in range(rows.STRUCTS_MIN)]
    seqs = range(first, first + len(records))
    single = [rows.created_rows("a", first, names, (), [seq], [it])[0] for seq, it in zip(seqs, records, strict=True)]
    assert rows.created_rows("a", first, names, (), seqs, records) == single
    marks = [rows.register_body("a", seq, first, pack(value)) for seq in seqs]
    assert rows.register_bodies("a", seqs, first, pack(value)) == marks
    for bodies in (single, marks, single + marks):
        assert flags_of_values(bodies) == [*map(flag_of_value, bodies)]
