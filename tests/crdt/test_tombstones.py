"""Tombstones stay, so a writer that no replica knew of merges like any other. Removed set elements leave a digest."""

from __future__ import annotations

from contextlib import suppress

import pytest

from gossamer.crdt import Document, Map
from gossamer.crdt.engine.retirement import Barrier
from tests.crdt.line_counts import lines_run
from tests.crdt.old_rounds import OldDocument
from tests.crdt.replicas import apart, known, meet, tell
from tests.laws import joined, require_same, state


def test_the_late_edits_of_an_unknown_writer_merge_as_if_nothing_was_collected() -> None:
    ann, bob = known("ann", "bob")
    ann.text("note").append("Buy red wine.")
    ann.list("todo").append(Map)["title"] = "sweep"
    late = Document.load(ann.snapshot(), "cyd")
    late.text("note").insert(7, "dish")
    late.list("todo").map(0)["key"] = "under the mat"
    late.set("staff", remove_wins=True).add("eve")
    late.flag("consent", disable_wins=True).enable()
    ann.text("note").delete(4, 4)
    ann.list("todo").pop()
    ann.set("staff", remove_wins=True).discard("eve")
    ann.flag("consent", disable_wins=True).disable()
    for doc in (ann, bob) * 3:
        doc.collect_garbage()
        meet(ann, bob)
    ann.join(late.snapshot())
    assert ann.value == {"note": "Buy dishwine.", "todo": [{"key": "under the mat"}], "z": 1}


def test_a_counter_row_stays_for_its_writer_to_continue() -> None:
    ann, bob = apart("ann", "bob")
    bob.counter("n").increment(5)
    tell(bob, ann)
    ann.delete("n")
    assert ann.collect_garbage() == 0
    bob.counter("n").increment()
    tell(bob, ann)
    ann.delete("n")
    bob.counter("n").increment(2)
    meet(ann, bob)
    assert ann.value == {"n": 2}


def test_a_barrier_is_not_answered() -> None:
    leader, doc = OldDocument("old"), Document("new")
    doc.text("t").append("xy")
    tell(doc, leader)
    leader.text("t").delete(0)
    leader.collect_garbage()
    tell(leader, doc)
    before = doc.clock
    doc.collect_garbage()
    assert doc.clock == before


def test_an_insertion_outlasts_a_stored_purge_of_its_parent() -> None:
    leader, doc = OldDocument("old"), Document("new")
    doc.text("t").append("axb")
    tell(doc, leader)
    leader.text("t").delete(1)
    leader.collect_garbage()
    tell(leader, doc)
    doc.counter("n").increment()  # the leader takes this for an answer
    tell(doc, leader)
    assert leader.collect_garbage() == 1
    doc.text("t").insert(1, "y")
    meet(leader, doc)
    assert doc.value == leader.value
    assert doc.value["t"] in ("yab", "aby")  # as an orphan


def test_an_insertion_does_not_slow_down_with_the_tombstones_of_a_document_from_0_8() -> None:
    doc = Document("ann")
    doc.write(Barrier("", asks=True))
    text = doc.text("t")
    costs = []
    for _ in range(600):
        text.delete(0, len(text))
        with lines_run() as lines:
            text.insert(0, "some words")
        costs.append(lines[0])
    assert min(costs[-50:]) < 2 * min(costs[10:60])


def test_a_removed_element_leaves_only_a_digest() -> None:
    doc = Document("ann")
    staff = doc.set("staff", remove_wins=True)
    staff.add("eve@example.com")
    staff.discard("eve@example.com")
    assert [doc.collect_garbage(), doc.collect_garbage()] == [1, 0]
    assert b"eve@" not in doc.snapshot()
    before = state(doc)
    with suppress(KeyError), doc.transaction():
        staff.add("eve@example.com")
        raise KeyError
    assert state(doc) == before
    staff.add("eve@example.com")
    assert staff.value == ["eve@example.com"]
    assert doc.stats()["keys"]["staff"]["removed"] == 0


def test_a_tombstone_that_one_side_has_concealed_survives_a_join() -> None:
    ann, bob = apart("ann", "bob")
    ann.set("staff", remove_wins=True).discard("eve")
    bob.set("staff", remove_wins=True).add("eve")
    tell(ann, bob)
    ann.collect_garbage()
    joins = [joined(ann.snapshot(), bob.snapshot()), joined(bob.snapshot(), ann.snapshot())]
    meet(ann, bob)
    require_same([ann, *joins])
    assert ann.value == {}


@pytest.mark.parametrize("collects", [False, True])
def test_a_tombstone_survives_the_removal_of_a_default_at_its_key(collects: bool) -> None:
    ann, bob, cyd = apart("ann", "bob", "cyd")
    ann.set("staff", remove_wins=True).discard("eve")
    if collects:
        ann.collect_garbage()
    bob.defaults({"staff": ["kim"]})
    bob.set("staff", remove_wins=True).discard("kim")
    ann.defaults({"staff": ["kim"]})
    cyd.set("staff", remove_wins=True).add("eve")
    for doc in (bob, ann, cyd) * 3:
        tell(doc, ann, bob, cyd)
    require_same([ann, bob, cyd])
    assert "eve" not in ann.set("staff", remove_wins=True)


def test_a_document_that_has_not_changed_is_not_searched_again() -> None:
    doc = Document("ann")
    for number in range(200):
        doc.text(f"note {number}").append("x")
    doc.collect_garbage()
    with lines_run() as lines:
        doc.collect_garbage()
    assert lines[0] < 200
