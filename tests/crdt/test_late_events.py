"""Events are made when somebody looks at them, and show what was there right after their changes all the same."""

from __future__ import annotations

import copy
import pickle
import random
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from gossamer.crdt import Document, Event, fold
from gossamer.crdt.core.value import canonical
from tests.crdt.replicas import apart
from tests.document_actions import Action, actions, perform
from tests.strategies import History, histories, wire


@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(histories(replicas=3), st.randoms(use_true_random=False))
def test_events_that_are_looked_at_late_are_those_of_their_change(history: History, rng: random.Random) -> None:
    """Two take in the same and write the same meanwhile. One looks at once, the other when all is over."""
    prompt, late = apart("reader", "reader")
    seen: list[tuple[list[Event], list[Event]]] = []
    changes = wire(history.changes)
    rng.shuffle(changes)
    while changes:
        batch, changes = changes[: (size := rng.choice((1, 1, 1, 3)))], changes[size:]
        seen.append(([*prompt.apply(batch)], late.apply(batch)))
        match rng.randrange(8):
            case 0:
                snapshot = rng.choice(history.docs).snapshot()
                seen.append(([*prompt.join(snapshot)], late.join(snapshot)))
            case 1:
                for doc in (prompt, late):
                    perform(doc, ("set", ("a",), (True, len(changes))))
            case 2:
                for doc in (prompt, late):
                    with doc.transaction():
                        perform(doc, ("register", ("b",), len(changes)))
                        perform(doc, ("delete", ("m",), None))
    for once, after in seen:
        assert once == after
        assert repr(once) == repr(after)


@settings(max_examples=30, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(histories(replicas=2))
def test_one_by_one_they_fold_to_the_value_when_all_is_over(history: History) -> None:
    doc = Document("reader")
    told = [doc.apply([each]) for each in wire(history.changes)]
    value: dict[str, Any] = {}
    for each in told:
        fold(value, each)
    assert canonical(value) == canonical(doc.value)


@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(st.lists(actions(), min_size=2, max_size=12), st.sampled_from([1, 2]))
def test_so_it_is_where_one_writes_and_another_reads(acts: list[Action], size: int) -> None:
    """Changes that name nobody, one by one: they are taken in on a way of their own."""
    writer, prompt, late = apart("writer", "reader", "reader")
    for each in acts:
        perform(writer, each)
    changes = writer.changes_since({})
    seen = [
        ([*prompt.apply(changes[at : at + size])], late.apply(changes[at : at + size]))
        for at in range(0, len(changes), size)
    ]
    for once, after in seen:
        assert repr(once) == repr(after)


def late(count: int = 1) -> Any:
    """Events nobody has looked at, of so many changes."""
    one, other = apart("one", "other")
    for at in range(count):
        one.counter(f"n{at}").increment()
    return other.apply(one.changes_since({}))


@pytest.mark.parametrize("count", [1, 2])
def test_they_are_a_list_whatever_is_done_first(count: int) -> None:
    plain = [*late(count)]
    assert type(plain) is list
    assert len(plain) == count
    assert isinstance(late(count), list)
    assert len(late(count)) == count
    assert bool(late(count))
    assert late(count)[0] == plain[0]
    assert late(count)[:1] == plain[:1]
    assert plain[0] in late(count)
    assert late(count) == plain
    assert plain == late(count)
    assert late(count) == late(count)
    assert (late(count) != late(count)) is False
    assert late(count) + late(count) == plain + plain
    assert [None, *late(count)] == [None] + late(count)  # noqa: RUF005 (that is what is tested)
    assert late(count) * 2 == plain * 2
    assert [*reversed(late(count))] == plain[::-1]
    assert sorted(late(count), key=repr) == sorted(plain, key=repr)
    assert repr(late(count)) == repr(plain)
    assert late(count).copy() == copy.copy(late(count)) == plain
    assert tuple(late(count)) == tuple(plain)
    assert late(count).pop() == plain[-1]
    assert late(count).index(plain[0]) == 0
    for change in (
        lambda events: events.append(1),
        lambda events: events.extend([1]),
        lambda events: events.insert(count, 1),
    ):
        events = late(count)
        change(events)
        assert events == [*plain, 1]
    events = []
    events += late(count)
    events[:0] = late(count)
    events.extend(late(count))
    assert events == plain * 3
    first, *rest = late(count)
    assert [first, *rest] == plain
    match late(count):
        case [Event() as first, *_]:
            assert first == plain[0]
        case _:
            pytest.fail("no sequence")
    assert [each.key for each in pickle.loads(pickle.dumps(late(count)))] == [each.key for each in plain]


def test_after_a_renewal_what_came_from_the_old_name_is_not_local() -> None:
    one, other = apart("same", "same")
    one.counter("n").increment()
    one.counter("n").increment()
    other.renew("new")
    for change in one.changes_since({}):
        assert [(each.origin, each.local) for each in other.apply([change])] == [("same", False)]


def test_nothing_keeps_a_document_that_nobody_uses() -> None:
    """No cycle leads through its last events, so it is freed at once."""
    import gc
    import weakref

    one, other = apart("one", "other")
    one.counter("n").increment()
    other.apply(one.changes_since({}))
    gone = weakref.ref(other)
    gc.disable()
    try:
        del other
        assert gone() is None
    finally:
        gc.enable()
