"""Garbage collection changes no value, and neither do the purges that release 0.8 has written."""

from __future__ import annotations

import random

import pytest

from gossamer.crdt import Document
from tests.crdt.line_counts import lines_run
from tests.crdt.old_rounds import OldDocument
from tests.crdt.oracle import value_of
from tests.crdt.removals import FIRST, FORGETFUL, removing
from tests.crdt.replicas import collected, known_in_0_8, meet, tell
from tests.laws import joined, require_join_laws, require_same, require_sound
from tests.strategies import run, wire


@pytest.mark.parametrize("kind", FORGETFUL)
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("document", [Document, OldDocument])
def test_collecting_changes_no_value_and_no_later_operation(kind: str, seed: int, document: type[Document]) -> None:
    """Each replica shows at all times what the definition says of the operations it has seen, whatever was forgotten by
    then; and equal clocks mean equal states, with what is kept for late returners."""
    rng = random.Random(f"{kind}/{seed}")
    history = run(FIRST, document=document)
    for step in removing(rng, kind, 70):
        history.step(step)
        doc = history.docs[step[2 if step[0] in ("send", "part", "snapshot") else 1]]
        assert repr(doc.value) == repr(value_of(history.seen_by(doc)))
        require_sound(doc)
    require_join_laws(*(doc.snapshot() for doc in history.docs))
    late = Document("observer")
    batch = wire(history.changes)
    rng.shuffle(batch)
    late.apply(batch)
    history.settle()
    require_same([late, joined(*(each.snapshot() for each in history.docs)), *history.docs])
    assert repr(late.value) == repr(value_of(history.operations))


@pytest.mark.parametrize("kind", FORGETFUL)
def test_when_everybody_has_answered_nothing_is_left_of_what_was_removed(kind: str) -> None:
    for seed in range(6):
        history = run([*FIRST, *removing(random.Random(seed), kind, 40)], document=OldDocument)
        for _ in range(6):  # who leads may have to wait for another one first
            history.step(("round", 0))
        history.settle()
        require_same(history.docs)
        doc = history.docs[0]
        kept = doc.stats()["keys"].get("k")
        assert (kept is not None) is ("k" in doc.value)
        if kept is not None and kind not in ("inside", "list"):  # where a value was put in that was moved since stays
            assert kept["removed"] == 0
        fresh = Document.load(doc.snapshot(), actor="observer")
        assert (fresh.digest(), fresh.value) == (doc.digest(), doc.value)


# -- named examples ----------------------------------------------------------------------------------------------------


def test_an_increment_after_a_removal_is_not_taken_for_the_old_ones() -> None:
    """Its author had not forgotten the old row yet, and a removal names the totals of the new one."""
    ann, bob, cyd = known_in_0_8("ann", "bob", "cyd")
    bob.counter("n").increment(5)
    tell(bob, ann, cyd)
    ann.delete("n")
    tell(ann, bob, cyd)
    assert collected(ann, bob, cyd) == 1
    bob.counter("n").increment(2)
    tell(bob, cyd)
    cyd.delete("n")
    bob.counter("n").increment(1)
    for one in (ann, bob, cyd, ann):
        tell(one, ann, bob, cyd)
    require_same([ann, bob, cyd])
    assert ann.value == {"n": 1, "z": 1}


def test_what_hangs_beside_a_forgotten_element_stays_where_it_was_put() -> None:
    zoe, bob = known_in_0_8("zoe", "bob")  # at the root, bob's would be read first
    zoe.text("t").append("hello")
    tell(zoe, bob)
    zoe.text("t").delete(3, 2)
    tell(zoe, bob)
    assert collected(zoe, bob) == 2
    bob.text("t").insert(3, "XY")
    tell(zoe, bob)
    tell(bob, zoe)
    require_same([zoe, bob])
    assert zoe.value["t"] == "helXY"


def test_what_hung_on_a_removed_element_before_the_mark_holds_it_up() -> None:
    """What was put in beside it is removed meanwhile, and not everybody has seen that: nothing may move."""
    ann, bob, cyd = known_in_0_8("ann", "bob", "cyd")
    ann.text("t").append("12")
    ann.text("t").insert(1, "x")
    tell(ann, bob, cyd)
    ann.text("t").delete(1)
    bob.text("t").insert(2, "y")  # to the right of the "x" that ann removes
    ann.collect_garbage()  # what is removed here may go when everybody has answered
    tell(ann, bob, cyd)
    tell(bob, cyd)
    bob.collect_garbage(lead=False)
    cyd.collect_garbage(lead=False)
    tell(bob, ann, cyd)
    tell(cyd, ann)
    bob.text("t").delete(1)
    cyd.text("t").insert(2, "z")  # behind the "y", which is there to see
    tell(bob, ann)
    ann.collect_garbage()
    for one in (ann, bob, cyd, ann):
        tell(one, ann, bob, cyd)
    require_same([ann, bob, cyd])
    assert ann.value["t"] == "1z2"


def test_a_transaction_taken_back_where_the_latest_letters_were_forgotten() -> None:
    """What is left stays as long as it is (text/116 of the law above)."""
    ann, bob = known_in_0_8("ann", "bob")
    ann.text("t").append("ab")
    ann.text("t").append("cde")
    ann.text("t").delete(3, 2)
    tell(ann, bob)
    assert collected(ann, bob) == 2
    with pytest.raises(ZeroDivisionError), ann.transaction():
        ann.text("t").insert(1, "x")
        1 / 0  # noqa: B018
    require_sound(ann)
    assert ann.value["t"] == "abc"


@pytest.mark.parametrize("first", ["the purge", "the newcomer"])
def test_who_was_never_heard_of_and_knows_an_old_copy_is_the_same_for_all(first: str) -> None:
    ann, bob = known_in_0_8("ann", "bob")
    ann.text("t").append("abc")
    ann.list("l").extend(["x", "y"])
    tell(ann, bob)
    copy = ann.snapshot()
    ann.text("t").delete(0, 3)
    ann.list("l").pop(1)
    tell(ann, bob)
    cyd = Document.load(copy, actor="cyd")
    cyd.text("t").insert(3, "!")
    cyd.list("l").move(1, 0)
    cyd.list("l").append("w")
    said = cyd.changes_since(Document.load(copy, actor="o").clock)
    assert collected(ann, bob) > 0
    if first == "the newcomer":
        bob.apply(wire(said))
    tell(ann, bob)
    bob.apply(wire(said))
    ann.apply(wire(said))
    tell(bob, ann)
    require_same([ann, bob, joined(ann.snapshot(), bob.snapshot(), cyd.snapshot())])
    require_sound(ann)
    assert ann.value["t"] == "!"


@pytest.mark.parametrize("has_newcomer", [False, True])
def test_forgetting_has_an_event_only_where_it_moves_a_newcomers_letter(has_newcomer: bool) -> None:
    ann, bob = known_in_0_8("ann", "bob")
    ann.map("m").text("t").append("xyz")
    cyd = Document.load(ann.snapshot(), actor="cyd")
    ann.map("m").text("t").delete(2)
    tell(ann, bob)
    assert collected(ann, bob) == 1
    if has_newcomer:
        cyd.map("m").text("t").append("!")
        bob.apply(wire(cyd.changes_since(bob.clock)))
    events = bob.apply(wire(ann.changes_since(bob.clock)))
    assert [event.value for event in events] == ["xy!"] * has_newcomer


@pytest.mark.parametrize("first", ["the forgetting", "the newcomer"])
def test_who_was_never_heard_of_adds_what_a_removal_beat(first: str) -> None:
    """It saw the removal, but not the addition that the removal beat: where it came first, that stayed for ever, and
    showed again once the element was removed and forgotten (``set-remove-wins`` of the network, nobody asked)."""
    ann, bob = known_in_0_8("ann", "bob")
    for doc in (ann, bob):
        doc.set("s", remove_wins=True).discard("x")
        doc.flag("f", disable_wins=True).disable()
    copy = bob.snapshot()
    cyd = OldDocument.load(copy, actor="cyd")
    ann.set("s", remove_wins=True).add("x")
    ann.flag("f", disable_wins=True).enable()
    meet(ann, bob)
    assert "s" not in ann.value
    cyd.set("s", remove_wins=True).add("x")
    cyd.flag("f", disable_wins=True).enable()
    said = cyd.changes_since(Document.load(copy, actor="o").clock)
    assert collected(ann, bob) == 2
    if first == "the newcomer":
        bob.apply(wire(said))
    tell(ann, bob)
    bob.apply(wire(said))
    ann.apply(wire(said))
    require_same([ann, bob])
    assert ann.value["s"] == ["x"] and ann.value["f"]
    ann.set("s", remove_wins=True).discard("x")
    ann.flag("f", disable_wins=True).disable()
    cyd.join(ann.snapshot())
    tell(ann, bob)
    assert collected(ann, bob, cyd) == 2
    meet(ann, bob)
    assert bob.value == {"z": 1}


def test_thousands_of_places_that_a_newcomer_wrote_at_are_forgotten_at_once() -> None:
    """Each was compared with all others: 8,000 took half a minute of every node that had heard the newcomer first."""
    ann, bob = known_in_0_8("ann", "bob")
    ann.text("t").append("x" * 2000)
    tell(ann, bob)
    copy = ann.snapshot()
    ann.text("t").delete(0, 2000)
    tell(ann, bob)
    cyd = Document.load(copy, actor="cyd")
    with cyd.transaction():
        for at in range(2000):
            cyd.text("t").insert(2 * at + 1, "!")
    said = wire(cyd.changes_since(Document.load(copy, actor="o").clock))
    assert collected(ann, bob) == 2000
    bob.apply(said)
    with lines_run() as lines:
        tell(ann, bob)
    assert lines[0] < 500 * 2000  # thousands for each place where it is compared with all
    ann.apply(said)
    require_same([ann, bob])
    assert ann.value["t"] == "!" * 2000


def test_a_slot_that_was_forgotten_on_one_side_leaves_its_value_on_both() -> None:
    """The join with somebody who shows the value where it was moved from later."""
    ann, bob = known_in_0_8("ann", "bob")
    ann.list("l").extend(["a", "b", "c"])
    ann.list("l").move(0, 2)
    tell(ann, bob)
    stale = Document.load(bob.snapshot(), actor="cyd")
    ann.list("l").move(2, 0)
    tell(ann, bob)
    assert collected(ann, bob) > 0
    assert ann.value["l"] == ["a", "b", "c"]
    for one, other in ((stale.snapshot(), ann.snapshot()), (ann.snapshot(), stale.snapshot())):
        doc = joined(one, other)
        assert doc.digest() == ann.digest() and doc.value == ann.value
        require_sound(doc)
