"""Crowded histories of a single object, in which nearly every write races with a removal, a join or a rollback."""

from __future__ import annotations

from contextlib import suppress
from itertools import permutations, product
from random import Random

import pytest

from gossamer.crdt import Document
from tests.crdt.old_rounds import OldDocument
from tests.crdt.oracle import value_of
from tests.document_actions import ACTORS, perform, random_argument
from tests.laws import joined, require_same, state
from tests.strategies import Boom, run, wire

PATH = ("x",)
DELETE = ("delete", PATH, None)
# Two writes of each type that are in conflict, if any are.
WRITES = {
    "counter": (5, -2),
    "bounded": (5, -2),
    "register": ("e", "f"),
    "multi": ("e", "f"),
    "set": ((True, "e"), (False, "e")),
    "set-remove-wins": ((True, "e"), (False, "e")),
    "flag": (True, False),
    "flag-disable-wins": (True, False),
    "text": (("insert", 1, 2), ("erase", 0, 1)),
    "list": (("insert", 1, 2), ("erase", 0, 1)),
}


def action(rng, kind):
    if rng.random() < 0.25:
        return DELETE
    if kind == "bounded" and rng.random() < 0.3:
        return "transfer", PATH, (rng.randint(1, 2), rng.choice(ACTORS[:3]))
    is_sequence = kind in ("text", "list")
    return kind, PATH, random_argument(rng, kind) if is_sequence else rng.choice(WRITES[kind])


@pytest.mark.parametrize("kind", WRITES)
def test_every_replica_shows_what_the_definition_says_after_every_step(kind):
    for seed in range(6):
        rng = Random(f"{kind}{seed}")
        history = run([], clock=lambda rng=rng: rng.randint(1, 3))
        for _ in range(30):
            source, at = rng.sample(range(3), 2)
            match rng.choice(["do", "do", "do", "transaction", "send", "part", "snapshot"]):
                case "do":
                    history.step(("do", at, [action(rng, kind)], False))
                case "transaction":
                    history.step(("do", at, [action(rng, kind), action(rng, kind)], rng.random() < 0.5))
                case "snapshot":
                    history.step(("snapshot", source, at))
                case how:
                    history.step((how, source, at, 1))
            doc = history.docs[at]
            assert doc.value == value_of(history.seen_by(doc)), seed
        by_joins = joined(*(doc.snapshot() for doc in history.docs))
        history.settle()
        require_same([by_joins, *history.docs])


@pytest.mark.parametrize("kind", WRITES)
def test_a_write_after_one_of_two_concurrent_removals_gives_one_state_in_every_order(kind):
    first, second = ((kind, PATH, each) for each in WRITES[kind])
    for removal, last in product((DELETE, second), (first, second)):
        steps = [("do", 0, [first], False), ("send", 0, 1, False), ("send", 0, 2, False)]
        steps += [("do", 1, [DELETE], False), ("do", 2, [removal], False), ("send", 1, 0, False)]
        history = run([*steps, ("do", 0, [last], False)])
        docs = []
        for order in permutations(history.docs):
            doc = Document("observer")
            doc.join(order[0].snapshot())
            doc.apply(wire(history.lacking(doc, order[1].clock)))
            doc.join(order[2].snapshot())
            docs.append(doc)
        history.settle()
        require_same([*docs, *history.docs])
        assert docs[0].value == value_of(history.operations)


@pytest.mark.parametrize("kind", WRITES)
def test_a_failed_transaction_leaves_no_trace_whatever_it_has_overwritten(kind):
    acts = [*((kind, PATH, each) for each in WRITES[kind]), DELETE]
    if kind == "bounded":
        acts.append(("transfer", PATH, (1, "bob")))
    for own, other in product(acts, repeat=2):
        steps = [("do", 0, [acts[0]], False), ("send", 0, 1, False), ("do", 0, [own], False)]
        history = run([*steps, ("do", 1, [other], False), ("send", 1, 0, False)])
        doc = history.docs[0]
        before = state(doc)
        for failed in [*([each] for each in acts), acts, acts[::-1]]:
            with suppress(Boom), doc.transaction():
                for each in failed:
                    perform(doc, each)
                raise Boom
            assert state(doc) == before
        history.step(("do", 0, [acts[0]], False))
        history.settle()
        require_same(history.docs)


@pytest.mark.parametrize("kind", ["counter", "bounded", "set-remove-wins", "flag-disable-wins", "text", "list"])
@pytest.mark.parametrize("document", [Document, OldDocument])
def test_a_write_that_races_with_garbage_collection_counts_as_without_it(kind, document):
    write, other = ((kind, PATH, each) for each in WRITES[kind])
    removal = DELETE if kind in ("counter", "bounded") else other
    collection = [("do", 0, [removal], False), ("collect", 0, True)]
    for peer in (1, 2):
        collection += [("send", 0, peer, False), ("collect", peer, False), ("send", peer, 0, False)]
        collection.append(("collect", 0, False))
    for at, late in product(range(len(collection) + 1), (write, removal)):
        steps = [("do", 1, [write], False), ("send", 1, 2, False), ("do", 2, [write], False)]
        steps += [("send", 2, 0, False), ("send", 2, 1, False)]
        history = run([*steps, *collection[:at], ("do", 2, [late], False), *collection[at:]], document=document)
        snapshots = [doc.snapshot() for doc in history.docs]
        history.settle()
        require_same([joined(*snapshots), joined(*snapshots[::-1]), *history.docs])
        assert history.docs[0].value == value_of(history.operations), at
