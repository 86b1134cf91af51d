"""Texts, lists and objects in them, from bytes nobody writes who is correct: refused or the same for all, and cheap."""

from __future__ import annotations

import random
from typing import Any

import msgpack
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from gossamer.crdt import Change, CrdtError, Document, InvalidBytes
from gossamer.crdt.engine.change import Item
from gossamer.crdt.sequence.moves import Move
from gossamer.crdt.sequence.nested import EraseObjects, EraseValues, InsertObjects, InsertValues
from gossamer.crdt.types.counter import Increment
from gossamer.crdt.types.map import Delete
from gossamer.crdt.types.register import Write
from gossamer.crdt.types.text import EraseText, InsertText
from tests.crdt.line_counts import lines_run
from tests.crdt.replicas import apart, meet
from tests.laws import require_same, require_sound, state

some = settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow])
ACTORS = ("ann", "bob", "cyd")
numbers = st.integers(0, 4)
forged_places = st.one_of(
    st.integers(-3, 3), st.tuples(st.integers(1, 4), numbers).map(list),
    st.tuples(st.integers(0, 1), st.integers(1, 5), numbers).map(list),
)  # fmt: skip


def ranged(drawn: tuple[int, int, int, int, int]) -> list[int]:
    who, seq, offset, more, end = drawn
    return [who, seq, offset, more if who else min(more, seq - 1), end]


forged_targets = st.one_of(
    st.integers(1, 4), st.tuples(st.integers(0, 2), st.integers(1, 4), numbers, numbers, numbers).map(ranged)
)


forged_elements = st.tuples(st.integers(0, 2), st.integers(1, 4), numbers).map(list)
forged_steps = st.tuples(st.integers(0, 2), st.integers(1, 5), st.integers(0, 1))
seen = st.lists(st.tuples(st.integers(0, 1), st.integers(1, 5)), max_size=2).map(lambda each: [*sum(each, ())])
totals = st.lists(st.tuples(st.tuples(forged_steps), st.just("counter"), st.just([[0, 1, 2]])), max_size=1)
below = st.tuples(st.just("k"), forged_steps)
in_map = st.tuples(st.just("k"), forged_steps, st.just("n"))
FORGED = {  # made once: Hypothesis looks at every new strategy for longer than it draws from it
    "text": st.one_of(
        st.builds(InsertText, st.just("k"), forged_places, st.sampled_from(("x", "yz", "abc"))),
        st.builds(EraseText, st.just("k"), forged_targets),
    ),
    "list": st.one_of(
        st.builds(InsertObjects, st.just("k"), forged_places, st.sampled_from((["map"], ["counter", "list"]))),
        st.builds(EraseObjects, st.just("k"), forged_targets, seen, totals),
        st.builds(Increment, below | in_map, st.integers(1, 3)),
        st.builds(Write, below | in_map, st.just(b"\x01"), seen),
        st.builds(Delete, in_map, seen, st.just([])),
        st.builds(InsertObjects, below, st.just(0), st.just(["counter"])),
        st.builds(Increment, st.tuples(st.just("k"), forged_steps, forged_steps), st.integers(1, 3)),
        st.builds(InsertValues, st.just("k"), forged_places, st.sampled_from(([b"\x01"], [b"\x02", b"\x03"]))),
        st.builds(EraseValues, st.just("k"), forged_targets),
        st.builds(Move, st.just("k"), forged_places, forged_elements, st.integers(1, 3)),
    ),
}
forged_changes = {
    kind: st.lists(st.tuples(st.sampled_from(ACTORS), st.lists(each, min_size=1, max_size=3)), min_size=1, max_size=14)
    for kind, each in FORGED.items()
}
orders = st.randoms(use_true_random=False)


@pytest.mark.parametrize("kind", ["text", "list"])
@some
@given(data=st.data())
def test_whatever_is_let_in_ends_the_same_in_every_order(kind: str, data: st.DataObject) -> None:
    """Places, ranges and moves that no correct replica writes, of elements that may not be there."""
    changes, counts = [], dict.fromkeys(ACTORS, 0)
    for actor, ops in data.draw(forged_changes[kind]):
        others = [each for each in ACTORS if each != actor]
        change = Change(actor, counts[actor] + 1, len(changes) + 1, Item(0, 1, ops, tuple(others)))
        counts[actor] += len(ops)
        try:
            changes.append(Change.decode(change.encode()))
        except InvalidBytes:
            counts[actor] -= len(ops)
    docs = []
    for _ in range(3):
        doc = Document("observer")
        order = changes * 2
        data.draw(orders).shuffle(order)
        for each in order:
            doc.apply([each])
        require_sound(doc)
        docs.append(doc)
    require_same(docs)
    twin = Document("joiner")
    twin.apply(changes[: len(changes) // 2])
    docs[0].join(twin.snapshot())
    twin.join(docs[0].snapshot())
    require_sound(twin)
    require_same([docs[0], docs[1], twin])


def lines_for(count: int, place: int) -> int:
    """How many lines run for so many insertions at one place, each its own operation, behind a chain of many spans."""
    ops = [InsertText("k", 0, "x"), *(InsertText("k", place and -(at + 1), "x") for at in range(count))]
    raw = Change("x", 1, 1, Item(0, 1, ops)).encode()
    with lines_run() as lines:
        doc = Document("a")
        doc.apply([Change.decode(raw)])
        other = Document("c")
        other.text("k").append("mine")
        other.join(doc.snapshot())  # one after the other among all that hang there
    assert len(doc.text("k")) == count + 1 and len(other.text("k")) == count + 5
    require_same([doc, Document.load(doc.snapshot(), actor="b")])
    return lines[0]


@pytest.mark.parametrize("place", [0, -1])
def test_hanging_everything_at_one_place_costs_no_more_than_its_bytes(place: int) -> None:
    """Four times as many cost four times as much, not sixteen times."""
    assert lines_for(4000, place) < 6 * lines_for(1000, place)


def test_found_two_histories_of_one_name_that_moved_other_values() -> None:
    """Found by the law below: what is a slot to one is a value to the other, and nobody could load the snapshot."""
    one, other = apart("x", "x")
    for doc in (one, other):
        doc.list("l").extend([1, 2, 3])
    one.list("l").move(0, 2)
    other.list("l").append(4)
    other.list("l").move(3, 0)
    reader = Document.load(one.snapshot(), actor="a")
    reader.join(other.snapshot())
    require_sound(reader)
    require_same([reader, Document.load(reader.snapshot(), actor="b")])


def test_a_snapshot_that_claims_billions_costs_its_bytes() -> None:
    """Four billion removed letters in forty bytes: nothing counts them one by one."""
    many = (1 << 32) - 1
    tree = [["k", "text", [[[0, [1, -many, 1]]], [1], [-many], [1], ""]]]
    raw = msgpack.packb([2, ["x"], [many + 1], [], False, 1, tree])
    doc = Document("a")
    doc.text("k").append("mine")
    with lines_run() as lines:
        doc.join(raw)
        doc.text("k").insert(0, "still ")
        doc.delete("k")
        doc.join(doc.snapshot())
        assert Document.load(doc.snapshot(), actor="b").digest() == doc.digest()
        other = Document("y")  # who knows that "x" wrote, and nothing of it there: looks for what was forgotten
        other.join(msgpack.packb([2, ["x"], [1], [], False, 1, []]))
        other.text("k").append("mine")
        other.join(raw)
        require_sound(other)
        assert other.value == {"k": "mine"}
    assert lines[0] < 100_000  # billions where they are counted
    tree[0][2][0][0][1] = [1, -many, many]
    with pytest.raises(InvalidBytes):
        Document("c").join(msgpack.packb([2, ["x"], [1 << 41], [], False, 1, tree]))


def reached(rng: random.Random, kind: str) -> Document:
    """A document with a text or a list that three wrote on."""
    docs = apart(*ACTORS)
    for _ in range(rng.randint(1, 12)):
        doc = rng.choice(docs)
        handle: Any = doc.text("k") if kind == "text" else doc.list("k")
        size = len(handle)
        match rng.randrange(4):
            case 0 if size:
                del handle[rng.randrange(size)]
            case 1 if size > 1 and kind == "list":
                handle.move(rng.randrange(size), rng.randrange(size))
            case 2:
                meet(*docs)
            case _:
                at = rng.randint(0, size)
                handle.insert(at, "abc"[: rng.randint(1, 3)])
    meet(*docs)
    return docs[0]


@pytest.mark.parametrize("kind", ["text", "list"])
@settings(max_examples=150, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(rng=st.randoms(use_true_random=False), data=st.data())
def test_a_snapshot_with_wrong_columns_is_refused_or_whole(kind: str, rng: random.Random, data: st.DataObject) -> None:
    """Not noise: one number in the columns is another. What is let in is one tree that goes on working."""
    plain = msgpack.unpackb(reached(rng, kind).snapshot())
    if not plain[4]:
        return
    columns = plain[5][0][2]
    place: Any = columns
    while True:
        at = data.draw(st.integers(0, max(0, len(place) - 1)))
        if not place or not isinstance(place[at], list):
            break
        place = place[at]
    if not place:
        return
    match data.draw(st.sampled_from(("number", "drop", "twice", "swap"))):
        case "number" if isinstance(place[at], int):
            place[at] += data.draw(st.sampled_from((-3, -2, -1, 1, 2, 3, 7, 1 << 40)))
        case "drop":
            del place[at]
        case "twice":
            place.insert(at, place[at])
        case _:
            other = data.draw(st.integers(0, len(place) - 1))
            place[at], place[other] = place[other], place[at]
    doc = Document("observer")
    doc.text("mine").append("x")
    before = state(doc)
    try:
        doc.join(msgpack.packb(plain))
    except CrdtError:
        assert state(doc) == before
        return
    require_sound(doc)
    honest = reached(rng, kind)
    for join in (lambda: doc.join(honest.snapshot()), lambda: honest.join(doc.snapshot())):
        join()
        require_sound(doc)
        require_sound(honest)
    handle: Any = doc.text("k") if kind == "text" else doc.list("k")
    handle.insert(len(handle) // 2, "x")
    del handle[0]
    require_sound(doc)
    require_same([doc, Document.load(doc.snapshot(), actor="z")])
