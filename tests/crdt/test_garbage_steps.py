"""Garbage of a large document is collected in short steps, with the same result as at once."""

import random
import sys
from contextlib import contextmanager
from itertools import islice
from unittest import mock

import pytest

from gossamer.crdt import Document, Map, TransactionOpen
from gossamer.crdt.sequence import purge
from tests.crdt.old_rounds import OldDocument, discard_all
from tests.crdt.oracle import value_of
from tests.crdt.removals import FIRST, FORGETFUL, removing
from tests.crdt.replicas import known, tell
from tests.laws import require_same, require_sound, state
from tests.strategies import run, wire

SEQUENCES = ("inside", "list", "text")


@contextmanager
def all_is_large():
    """Each object is a step, each range an operation, and numbers are closed up only for a snapshot."""
    with (
        mock.patch("gossamer.crdt.engine.garbage.STEP_WORK", 1),
        mock.patch("tests.crdt.old_rounds.PURGED_MAX", 1),
        mock.patch("gossamer.crdt.sequence.leaf_index.BLOCK_MAX", 2),
        mock.patch.object(purge, "is_worth_renumbering", lambda store: False),
    ):
        yield


def in_steps(rng, kind, count):
    """Steps of ``removing``, with single steps of collections between them."""
    for step in removing(rng, kind, count):
        yield step if step[0] != "collect" else ("collect a step", *step[1:])
        if step[0] == "do" and rng.random() < 0.5:
            yield from [("collect a step", 0, True)] * rng.randint(1, 3)


def replayed(changes):
    doc = Document("observer")
    doc.apply(wire(changes))
    return doc


@pytest.mark.slow
@pytest.mark.parametrize("kind", FORGETFUL)
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("document", [Document, OldDocument])
def test_writes_between_the_steps_of_a_collection_change_no_value(kind, seed, document):
    with all_is_large():
        history = run(FIRST, document=document)
        for step in in_steps(random.Random(f"{kind}/{seed}"), kind, 90):
            history.step(step)
            doc = history.docs[step[2 if step[0] in ("send", "part", "snapshot") else 1]]
            assert repr(doc.value) == repr(value_of(history.seen_by(doc)))
            require_sound(doc)
        history.settle()
    require_same([replayed(history.changes), *history.docs])


def with_newcomers(kind, seed):
    """Some write with an old copy under a name that nobody knows: on what is forgotten, too."""
    rng = random.Random(f"{kind}/{seed}")
    history = run(FIRST, document=OldDocument)
    for step in removing(rng, kind, 120):
        history.step(step)
        if rng.random() < 0.06:
            history.step((rng.choice(("backup", "restore")), rng.randrange(1, 3)))
    return history


@pytest.mark.parametrize("kind", SEQUENCES)
def test_numbers_that_are_closed_up_late_are_the_same(kind):
    purges = 0
    for seed in range(14):
        with all_is_large():
            history = with_newcomers(kind, seed)
            history.settle()
            late = replayed(history.changes)
        require_sound(late)
        assert state(late) == state(replayed(history.changes))
        purges += len(history.purges)
    assert purges > 20


def calls(function):
    """How many functions it calls, of Python and of C."""
    count, before = 0, sys.getprofile()

    def note(_frame, event, _arg):
        nonlocal count
        count += event in ("call", "c_call")

    sys.setprofile(note)
    try:
        function()
    finally:
        sys.setprofile(before)
    return count


WRITES = {
    "registers": lambda doc, at: doc.register(f"key {at}").set(at),
    "records": lambda doc, at: doc.map("all").map(f"key {at}").update({"at": at}),
    "rows": lambda doc, at: (doc.list("all").append(Map).update({"at": at}), at % 3 or doc.list("all").pop(at // 2)),
    "counters": lambda doc, at: (doc.counter(f"key {at}").increment(), doc.delete(f"key {at}")),
    "feed": lambda doc, at: (doc.list("all").insert(0, at), at % 3 or doc.list("all").pop(at // 2)),
}


def longest_step(shape, size):
    """Of a whole collection: at the replica that collects, or for one change at the other."""
    ann, bob = known("ann", "bob")
    for at in range(size):
        WRITES[shape](ann, at)
    tell(ann, bob)
    made, longest = [], 0
    ann.on_change = made.append
    steps, taken = ann.collect_garbage_in_steps(), [0]
    while taken:
        taken.clear()
        longest = max(longest, calls(lambda: taken.extend(islice(steps, 1))))
    assert len(made) == (size if shape == "counters" else 0)
    while made:
        longest = max(longest, calls(lambda: bob.apply([made.pop(0)], events=False)))
    require_same([ann, bob])
    return longest


@pytest.mark.parametrize("shape", WRITES)
@pytest.mark.slow
def test_no_step_grows_with_the_document(shape):
    assert longest_step(shape, 9_000) < 1.5 * longest_step(shape, 3_000)


def test_a_large_list_keeps_no_memory_for_what_it_forgot_long_ago():
    doc = Document("a", keep_history=False)
    queue = doc.list("queue")
    with (
        mock.patch("gossamer.crdt.sequence.purge.SMALL_RUNS", 0),
        mock.patch.object(purge, "renumber", wraps=purge.renumber) as renumber,
    ):
        for at in range(2000):
            queue.append(at)
            doc.counter("between").increment()
            if at >= 200:
                queue.pop(0)
            if at % 20 == 0:
                discard_all(doc)
    assert 5 < renumber.call_count < 15  # whenever as many were forgotten as are left


def test_no_step_is_taken_in_a_transaction():
    doc = Document("a")
    doc.counter("n").increment()
    with all_is_large():
        steps = doc.collect_garbage_in_steps()
        next(steps)
        with doc.transaction(), pytest.raises(TransactionOpen):
            next(steps)
