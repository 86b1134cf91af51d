"""Events tell all that changed: folded over what a document showed, they give what it shows. ``laws.told`` asks that of
whatever histories do; here are the corners they seldom reach."""

from __future__ import annotations

import random
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings

from gossamer.crdt import ActorReused, fold
from gossamer.crdt.core.value import canonical
from tests.crdt.oracle import KINDS
from tests.crdt.replicas import apart, tell
from tests.document_actions import random_argument
from tests.laws import told
from tests.strategies import History, histories, run


@pytest.mark.parametrize("kind", KINDS)
def test_two_that_heard_a_part_of_each_other_and_then_meet(kind: str) -> None:
    for seed in range(6):
        run(bursts(random.Random(f"{kind}{seed}"), kind, 40), replicas=2)  # where each step is asked for its events


def bursts(rng: random.Random, kind: str, rounds: int) -> list[tuple[Any, ...]]:
    """Each writes twice to one object, about one element; hears some of the other; then gets its state."""

    def act() -> tuple[str, tuple[str, ...], Any]:
        if rng.random() < 0.1:
            return "delete", ("m", "x"), None
        argument = random_argument(rng, kind)
        return kind, ("m", "x"), (argument[0], "e") if kind.startswith("set") else argument

    return [
        step
        for _ in range(rounds)
        for step in (
            *(("do", at % 2, [act()], False) for at in range(4)),
            *(("part", at, 1 - at, rng.randint(1, 2)) for at in range(2)),
            *(("snapshot", at, 1 - at) for at in range(2)),
        )
    ]


def test_what_neither_showed_before_a_join_and_both_show_after_it_has_an_event() -> None:
    """Each of two removals was seen by one who then added again: after the join nothing keeps the element out."""
    one, two, ann, bob = apart("one", "two", "ann", "bob")
    for each in (one, two):
        each.set("staff", remove_wins=True).discard("cyd")
    for writer, seen, unseen in ((ann, one, two), (bob, two, one)):
        tell(seen, writer)
        writer.set("staff", remove_wins=True).add("cyd")
        tell(unseen, writer)
    assert ann.value == bob.value == {}
    assert [(each.key, each.value) for each in told(ann, lambda: ann.join(bob.snapshot()))] == [("staff", ["cyd"])]


@settings(max_examples=30, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(histories())
def test_from_any_state_to_any_other(history: History) -> None:
    """What a node tells its watchers when it took back what its disk refused."""
    for one in history.docs:
        for other in history.docs:
            assert canonical(fold(one.value, other.events_since(one.marks()))) == canonical(other.value)


def test_none_and_nothing_are_told_apart_and_so_are_1_and_true() -> None:
    one, other = apart("one", "other")
    for key, value in {"none": None, "one": 1, "same": 2}.items():
        one.register(key).set(value)
    for key, value in {"one": True, "same": 2}.items():
        other.register(key).set(value)
    assert [(each.key, each.present) for each in other.events_since(one.marks())] == [("one", True), ("none", False)]


def test_what_was_taken_in_before_a_refusal_has_its_events() -> None:
    """Two wrote under one name, and the second is refused. What came before that stays, and was told to nobody."""
    real, false, reader, other = apart("same", "same", "reader", "other")
    for doc, amount in ((real, 1), (false, 2), (other, 3)):
        doc.counter(doc.actor).increment(amount)
    with pytest.raises(ActorReused) as refused:
        batch = [each for doc in (other, real, false) for each in doc.changes_since({})]
        told(reader, lambda: reader.apply(batch))
    assert [each.key for each in refused.value.events] == ["other", "same"]


def test_a_join_that_finds_out_has_its_events() -> None:
    real, false, reader = apart("same", "same", "reader")
    for doc in (real, false):
        doc.counter("n").increment()
    real.counter("n").increment()
    with false.transaction():
        false.counter("n").increment(5)
        false.counter("n").increment(5)
    reader.apply(false.changes_since({"same": 1}))  # waits for the first
    with pytest.raises(ActorReused) as refused:
        told(reader, lambda: reader.join(real.snapshot()))
    assert [(each.key, each.value) for each in refused.value.events] == [("n", 2)]
