"""A field has times with a zone or without. A mixture that is stored anyway accepts writes, and sorts as in SQL."""

from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta, timezone

import pytest

from gossamer.crdt import Document, InvalidValue
from gossamer.crdt.tables.cells import cell_of

NAIVE_NOON = datetime(2027, 1, 4, 12)
AWARE_NOON = NAIVE_NOON.replace(tzinfo=UTC)
WEST = timezone(timedelta(hours=-5))


@dataclass
class Shift:
    at: datetime | None = None
    begins: time | None = None
    note: str = ""


def edit_shift(shifts, shift):
    with shifts.edit("empty") as edited:
        vars(edited).update(vars(shift))


SHIFT_WRITES = {
    "assign": lambda shifts, shift: shifts.__setitem__("new", shift),
    "add": lambda shifts, shift: shifts.add(shift),
    "update": lambda shifts, shift: shifts.update({"other": Shift(), "new": shift}),
    "save": lambda shifts, shift: shifts.save("empty", shift, base=Shift()),
    "edit": edit_shift,
}


@pytest.mark.parametrize("write", SHIFT_WRITES)
@pytest.mark.parametrize(
    ("stored", "given", "field"),
    [
        (Shift(AWARE_NOON), Shift(NAIVE_NOON), "at"),
        (Shift(NAIVE_NOON), Shift(AWARE_NOON.astimezone(WEST)), "at"),
        (Shift(begins=time(9)), Shift(begins=time(9, tzinfo=UTC)), "begins"),
    ],
)
def test_the_write_that_would_first_mix_times_is_refused(write, stored, given, field):
    shifts = Document("a").table("t", Shift)
    shifts.update({"empty": Shift(), "stored": stored})
    with pytest.raises(InvalidValue, match=rf"{field}: .*time zone.*'stored'.*convert all records"):
        SHIFT_WRITES[write](shifts, given)
    assert dict(shifts.items()) == {"empty": Shift(), "stored": stored}
    SHIFT_WRITES[write](shifts, stored)


def test_one_update_may_convert_all_times_but_not_bring_both_kinds():
    shifts = Document("a").table("t", Shift)
    with pytest.raises(InvalidValue, match=r"2\.at: .*time zone"):
        shifts.update({"1": Shift(NAIVE_NOON), "2": Shift(AWARE_NOON)})
    shifts.update(dict.fromkeys("12", Shift(NAIVE_NOON)))
    shifts.update(dict.fromkeys("12", Shift(AWARE_NOON)))
    with pytest.raises(InvalidValue, match="time zone"):
        shifts["1"] = Shift(NAIVE_NOON)
    del shifts["2"]
    shifts["1"] = Shift(NAIVE_NOON)


def test_a_transaction_converts_all_times_or_none():
    doc = Document("a")
    shifts = doc.table("t", Shift)
    shifts.update(dict.fromkeys("123", Shift(NAIVE_NOON)))

    def convert(ids):
        with doc.transaction():
            for id in ids:
                shifts[id] = Shift(AWARE_NOON)

    with pytest.raises(InvalidValue, match=r"time zone.*'3'"):
        convert("12")
    assert [*shifts.values()] == [Shift(NAIVE_NOON)] * 3
    with pytest.raises(InvalidValue, match="time zone"):
        shifts["4"] = Shift(AWARE_NOON)
    convert("123")
    assert [*shifts.values()] == [Shift(AWARE_NOON)] * 3


def test_a_time_that_was_undone_does_not_decide_the_kind():
    doc = Document("a")
    shifts = doc.table("t", Shift)
    shifts["stored"] = Shift(NAIVE_NOON)
    with pytest.raises(InvalidValue, match="time zone"), doc.transaction():
        with pytest.raises(ZeroDivisionError), doc.transaction():
            del shifts["stored"]
            shifts["undone"] = Shift(AWARE_NOON)
            reached = doc.upcoming
            _ = 1 / 0
        while doc.upcoming < reached:  # as many operations as were undone
            doc.counter("visits").increment()
        shifts["new"] = Shift(AWARE_NOON)
    assert list(shifts) == ["stored"]


def test_a_conversion_by_another_node_decides_the_kind():
    doc, other = Document("a"), Document("b")
    shifts = doc.table("t", Shift)
    shifts["1"] = Shift(NAIVE_NOON)
    other.join(doc.snapshot())
    other.table("t", Shift)["1"] = Shift(AWARE_NOON)
    doc.join(other.snapshot())
    with pytest.raises(InvalidValue, match="time zone"):
        shifts["2"] = Shift(NAIVE_NOON)


@pytest.mark.parametrize("index", [(), ("at", "begins")])
@pytest.mark.parametrize("field", ["at", "begins"])
def test_a_stored_mixture_accepts_writes_and_sorts_as_in_sql(index, field):
    def shift(moment):
        return Shift(moment, moment.timetz())

    doc, other = Document("a"), Document("b")
    shifts = doc.table("t", Shift, index=index)
    shifts.update({"a": shift(AWARE_NOON), "b": shift(AWARE_NOON.replace(hour=13).astimezone(WEST)), "c": Shift()})
    other.table("t", Shift)["d"] = shift(NAIVE_NOON)
    doc.join(other.snapshot())
    shifts["e"] = shift(NAIVE_NOON.replace(microsecond=1))
    shifts["f"] = shift(AWARE_NOON.replace(hour=11))
    assert "".join(shifts.select(order=field)) == "cfdaeb"
    assert "".join(shifts.select(order=f"-{field}", limit=3)) == "bea"
    assert "".join(sorted("abcdef", key=lambda id: cell_of(getattr(shifts[id], field)) or "")) == "cfdaeb"
