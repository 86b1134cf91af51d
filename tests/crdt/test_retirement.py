"""Logs whose owner does not come back: closed at one place for everybody, and what they held up goes."""

from __future__ import annotations

import random
from typing import Any

import pytest

from gossamer.crdt import Change, Document, InvalidValue, LogClosed
from tests import inside
from tests.crdt.removals import FORGETFUL, removing
from tests.crdt.replicas import known, tell
from tests.document_actions import ACTORS
from tests.laws import require_same, require_sound
from tests.strategies import History, Replica, wire


def test_a_retired_log_ends_for_everybody_and_its_owner_is_told() -> None:
    ann, bob, cyd = known("ann", "bob", "cyd")
    cyd.counter("n").increment(7)  # unheard
    ann.retire("cyd")
    tell(ann, bob)
    with pytest.raises(LogClosed) as refused:
        bob.apply(wire([*cyd.changes_since(bob.clock), *ann.changes_since(bob.clock)]))
    assert (refused.value.closed, refused.value.refused) == ({"cyd": 1}, {"cyd": (2, 2)})
    require_same([ann, bob])
    with pytest.raises(LogClosed):
        bob.join(cyd.snapshot())
    tell(ann, cyd)
    for act in (lambda: cyd.counter("n").increment(), lambda: cyd.renew("cyd2"), lambda: cyd.transaction().__enter__()):
        with pytest.raises(LogClosed):
            act()
    back = Document.load(bob.snapshot(), actor="cyd2")
    back.counter("n").increment(7)
    tell(back, ann, bob)
    require_same([ann, bob, back])
    assert ann.value == {"n": 7, "z": 1} and ann.retired == {"cyd": 1}
    with pytest.raises(InvalidValue):
        ann.retire("ann")
    with pytest.raises(InvalidValue):
        ann.retire("nobody")


def test_who_had_taken_in_more_closes_the_log_further_up() -> None:
    ann, bob, cyd = known("ann", "bob", "cyd")
    cyd.counter("n").increment(7)
    tell(cyd, bob)
    ann.retire("cyd")
    tell(ann, bob)
    assert (bob.overtaken, ann.overtaken) == (["cyd"], [])
    assert bob.collect_garbage() == 0  # raises it
    tell(bob, ann)
    require_same([ann, bob])
    assert ann.retired == {"cyd": 2} and ann.value == {"n": 7, "z": 1} and bob.overtaken == []


def test_what_an_open_log_rests_on_is_taken_in() -> None:
    """Bob's next change came after two of cyd's, before he heard that her log is closed; it could never enter else."""
    ann, bob, cyd = known("ann", "bob", "cyd")
    cyd.counter("n").increment(7)
    tell(cyd, bob)
    bob.counter("n").increment(1)
    ann.retire("cyd")
    said = wire([*cyd.changes_since(ann.clock), *bob.changes_since(ann.clock)])
    with pytest.raises(LogClosed):
        ann.apply(said[:1])
    ann.apply([each for each in said if each.actor == "bob"])  # waits for hers
    ann.apply(said[:1])
    assert ann.value == {"n": 8, "z": 1}
    late = known("ann", "bob", "cyd")[0]
    late.retire("cyd")
    late.apply(said)  # both in one batch, hers first
    assert late.value == ann.value


@pytest.mark.parametrize("third", [False, True])
def test_two_that_retire_each_other_part_unless_somebody_neither_closed_goes_on_writing(third: bool) -> None:
    ann, bob, cyd = known("ann", "bob", "cyd")
    ann.retire("bob")
    bob.retire("ann")
    for one, other in ((ann, bob), (bob, ann)):
        with pytest.raises(LogClosed) as refused:
            tell(one, other)
        assert refused.value.refused == {one.actor: (2, 2)}
        with pytest.raises(LogClosed):
            other.join(one.snapshot())
    assert (ann.retired, bob.retired) == ({"bob": 1}, {"ann": 1})  # neither knows its own end
    if third:
        tell(ann, cyd)
        cyd.counter("n").increment()
        tell(cyd, bob)  # ann's closing with it
        assert bob.end_of("bob") == 1
    back = Document.load(ann.snapshot(), actor="bob2")  # else by hand
    tell(cyd, ann, back)
    back.counter("n").increment()
    tell(back, ann)
    require_same([ann, back])
    assert ann.value["n"] == 1 + third


@pytest.mark.parametrize("seed", range(2, 8))
def test_logs_retired_while_they_are_written_end_alike_everywhere(seed: int) -> None:
    """Random writes, deliveries, retirements, collections and returns under new names; then everybody is the same."""
    rng = random.Random(seed)
    history = History([Replica(Document(actor)) for actor in ACTORS])
    for _ in range(3):
        for kind in rng.sample(FORGETFUL, 2):
            for step in removing(rng, kind, 20):
                attempt(history, rng, step)
                if rng.random() < 0.03:
                    attempt(history, rng, ("retire", rng.randrange(4), rng.randrange(4)))
    for _ in range(12):
        for doc in history.docs:
            attempt(history, rng, ("deliver", doc))
            if doc.index not in inside.root(doc).closed:
                before = doc.clock
                doc.collect_garbage()
                history.changes += doc.changes_since(before)
    alive = [doc for doc in history.docs if doc.index not in inside.root(doc).closed]
    assert len(alive) == 4 and any(doc.retired for doc in alive), "a run without retirement"
    require_same(alive)
    for doc in alive:
        require_sound(doc)


def attempt(history: History, rng: random.Random, step: tuple[Any, ...]) -> None:
    """A step where logs may be closed: a replica whose own is begins anew, from what another has."""
    for replica in history.replicas:
        if replica.doc.index in inside.root(replica.doc).closed:
            others = [each.doc for each in history.replicas if each.doc.index not in inside.root(each.doc).closed]
            replica.restored += 1
            name = f"{replica.doc.actor[:3]}{replica.restored}"
            replica.doc = Document.load(rng.choice(others).snapshot(), actor=name) if others else Document(name)
    try:
        if step[0] == "retire":
            doc, other = (history.docs[at] for at in step[1:])
            if doc is not other and doc.clock.get(other.actor):
                before = doc.clock
                doc.retire(other.actor)
                history.changes += doc.changes_since(before)
        elif step[0] == "deliver":
            step[1].apply(wire([each for each in history.changes if each.seq > step[1].clock.get(each.actor)]))
        else:
            history.step(step)
    except LogClosed:
        pass  # what was refused stays out, the rest is in


def test_changes_of_a_past_actor_survive_a_snapshot_of_many() -> None:
    """Thousands of past logs cost about ten bytes each, where their names are alike."""
    doc, past = Document("me"), 3_000
    for at in range(past):
        writer = Document(f"node-7/{at:05}")
        writer.set("s").add(at % 7)
        doc.apply(writer.changes_since({}))
    few = len(doc.snapshot())
    doc.retire(*(actor for actor in doc.clock if actor != "me"))
    assert len(doc.snapshot()) < 11 * past  # the dot of what each wrote, which shows, is in it
    assert few < len(doc.snapshot())
    twin = Document.load(doc.snapshot(), actor="you")
    assert twin.retired == doc.retired and twin.clock == doc.clock
    assert Change.decode(doc.changes_since({"me": 0})[-1].encode()).count == 1


def test_a_first_change_names_who_writes_and_not_who_ever_did() -> None:
    """With 15,000 past logs it named all, and was too large for anybody to read."""
    ann, bob = known("ann", "bob")
    for at in range(20):
        past = Document(f"past-{at}")
        past.set("s").add(at)
        tell(past, ann)
    ann.retire(*(actor for actor in ann.clock if actor.startswith("past")))
    cyd, made = Document.load(ann.snapshot(), actor="cyd"), list[Change]()
    cyd.on_change = made.append
    cyd.set("s").discard(3)
    assert made[0].deps.keys() == {"ann", "bob"}
    bob.apply(wire(made))  # rests on ann's closing, and so on all that she had seen
    assert bob.value == {"z": 1}
    tell(ann, bob)
    cyd.apply(wire(bob.changes_since(cyd.clock)))
    require_same([bob, cyd])
    assert len(bob.value["s"]) == 19
