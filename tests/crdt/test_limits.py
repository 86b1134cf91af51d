"""Values, keys, depths and sizes that a document refuses, and transactions, which are all or nothing."""

from __future__ import annotations

from typing import Any

import pytest

from gossamer.crdt import (
    CHANGE_BYTES_MAX,
    Change,
    ChangeTooLarge,
    Document,
    InvalidValue,
    TransactionOpen,
    VectorClock,
)
from tests.laws import require_same, state

CYCLE: list[Any] = []
CYCLE.append(CYCLE)
DEEP: Any = []
for _ in range(32):
    DEEP = [DEEP]


@pytest.mark.parametrize(
    "value",
    [
        float("nan"), [float("nan")], 1 << 64, -(1 << 63) - 1, {"k": 1 << 64}, object(), (1, 2), {1: 2}, {1}, 1j,
        "\ud800", ["\ud800"], {"\ud800": 1}, "x" * (256 << 10), b"x" * (256 << 10), CYCLE, DEEP, bytearray(b"x"),
    ],
)  # fmt: skip
def test_no_value_is_refused_before_anything_changes(value: Any) -> None:
    doc = Document("a")
    for write in (
        doc.register("r").set, doc.multi_value("m").set, doc.set("s").add, doc.set("s").discard,
        doc.set("t", remove_wins=True).add, lambda value: doc.map("m").__setitem__("k", value),
    ):  # fmt: skip
        with pytest.raises(InvalidValue):
            write(value)
    assert (doc.value, dict(doc.clock)) == ({}, {})


@pytest.mark.parametrize(
    "value", [(1 << 64) - 1, -(1 << 63), -0.0, float("inf"), DEEP[0], "", {"": [None]}, "é" * 60_000]
)
def test_the_largest_values_are_taken_whole(value: Any) -> None:
    doc = Document("a")
    doc.register("r").set(value)
    twin = Document("b")
    twin.apply([Change.decode(each.encode()) for each in doc.changes_since({})])
    assert repr(twin.register("r").value) == repr(value)


@pytest.mark.parametrize("key", ["x" * 513, "é" * 257, 7, None, b"k", "\ud800"])
def test_bad_keys_are_refused(key: Any) -> None:
    doc = Document("a")
    for use in (doc.counter, doc.map("m").register, doc.map, doc.delete):
        with pytest.raises(InvalidValue):
            use(key)
    assert doc.value == {}


def test_amounts_are_refused() -> None:
    doc = Document("a")
    for amount in (-1, 1.5, True, 1 << 63, "1"):
        for write in (doc.counter("c").increment, doc.counter("c").decrement, doc.bounded_counter("b").increment):
            with pytest.raises(InvalidValue):
                write(amount)  # type: ignore[arg-type]
    with pytest.raises(InvalidValue):
        doc.bounded_counter("b").transfer(0, to="a")
    assert dict(doc.clock) == {}


def test_maps_nest_to_their_depth_and_no_further() -> None:
    doc = Document("a")
    place = doc.map("k")
    for _ in range(30):
        place = place.map("k")
    place["k"] = "deepest"
    with pytest.raises(InvalidValue):
        place.map("k2").map("k")
    assert Document.load(doc.snapshot(), actor="b").digest() == doc.digest()
    twin = Document("b")
    twin.apply([Change.decode(each.encode()) for each in doc.changes_since({})])
    require_same([doc, twin])


def test_a_transaction_is_one_change_or_none() -> None:
    out: list[Change] = []
    doc = Document("a", on_change=out.append)
    with doc.transaction():
        doc.bounded_counter("b").increment(10)
        doc.bounded_counter("b").decrement(3)
        doc.set("s").add("x")
        doc.set("s").discard("x")
        doc.map("m")["k"] = 1
        assert doc.value == {"b": 7, "m": {"k": 1}}
    assert [(each.seq, each.count) for each in out] == [(1, 5)]
    with doc.transaction():
        pass
    assert len(out) == 1
    before = state(doc)
    with pytest.raises(ZeroDivisionError), doc.transaction():
        doc.delete("m")
        doc.map("m")["other"] = 2
        doc.bounded_counter("b").decrement(7)
        1 / 0  # noqa: B018
    assert state(doc) == before
    twin = Document("b")
    twin.apply(out)
    require_same([doc, twin])


def test_nothing_passes_the_border_of_a_transaction() -> None:
    doc, other = Document("a"), Document("b")
    other.counter("n").increment()
    with doc.transaction():
        doc.counter("n").increment()
        for use in (
            doc.snapshot, doc.digest, lambda: doc.changes_since({}),
            lambda: doc.apply(other.changes_since({})), lambda: doc.join(other.snapshot()), lambda: doc.renew("c"),
        ):  # fmt: skip
            with pytest.raises(TransactionOpen):
                use()
    assert doc.value == {"n": 1}


def test_a_change_fits_one_frame_or_is_refused_whole() -> None:
    doc = Document("a")
    doc.counter("n").increment()
    before = state(doc)
    with pytest.raises(ChangeTooLarge), doc.transaction():
        for at in range(5):
            doc.register(f"r{at}").set("x" * (250 << 10))
    assert state(doc) == before
    with doc.transaction():
        for at in range(4):
            doc.register(f"r{at}").set("x" * (250 << 10))
    assert len(doc.changes_since(VectorClock({"a": 1}))[0].item()) <= CHANGE_BYTES_MAX


def test_a_removal_too_large_for_a_frame_is_refused() -> None:
    doc, other = Document("a"), Document("b")
    for top in range(3):
        with other.transaction():
            for at in range(2200):
                other.map("m").counter(f"{top}-{at}-" + "x" * 180).increment()
    doc.apply(other.changes_since({}))
    clock = doc.clock
    with pytest.raises(ChangeTooLarge):
        doc.delete("m")
    assert doc.clock == clock
    assert len(doc.map("m")) == 6600
    doc.map("m").delete("0-0-" + "x" * 180)
    assert len(doc.map("m")) == 6599
