"""A dishonest actor forgets any elements without asking, while others edit.

Some such histories have one result in every order. For the others, fingerprints show the difference, and
tests/mesh/state/test_divergence.py shows that nodes repair it.
"""

from __future__ import annotations

from functools import partial
from itertools import combinations
from random import Random

import pytest

from gossamer.crdt import Change, Document
from gossamer.crdt.engine.fingerprint import Fingerprint, Hasher
from gossamer.crdt.engine.snapshot import SORTED_KEYS, STEP_OBJECTS
from tests.crdt.forgeries import COMMUTING, ORDER_DEPENDENT, edit, purge, purge_of
from tests.crdt.replicas import apart, meet
from tests.laws import require_sound, told

SEEDS = pytest.mark.parametrize("seeds", [range(30), pytest.param(range(3000), marks=pytest.mark.soak)])


def replicas(kind: str, seed: int, liars: int) -> list[Document]:
    """They have all changes of a random history, each in another order."""
    rng, changes = Random(seed), list[Change]()
    docs = [Document(name, on_change=lambda each: changes.append(Change.decode(each.encode()))) for name in "abc"]
    dishonest = rng.sample(docs, liars)
    for _ in range(rng.randint(5, 60)):
        doc, other = rng.sample(docs, 2)
        match rng.randrange(10):
            case 0:
                purge(rng, dishonest[len(changes) % liars], kind)
            case 1 | 2:
                told(doc, partial(doc.apply, [each for each in changes if each.last <= other.clock.get(each.actor)]))
            case 3:
                told(doc, partial(doc.join, other.snapshot()))
            case _:
                edit(rng, doc, kind)
    joiner = Document("joiner")
    for doc in docs:
        joiner.join(doc.snapshot())
    docs.append(Document("observer"))
    for doc in docs:
        doc.apply(rng.sample(changes, len(changes)))
        require_sound(doc)
    return [*docs, joiner]


def fingerprint(doc: Document) -> Fingerprint:
    hasher = Hasher()
    hasher.write(doc.state_in_steps(live=True))
    return hasher.finish()


@SEEDS
@pytest.mark.parametrize(("kind", "liars"), COMMUTING)
def test_the_unasked_purges_of_one_actor_have_one_result_in_every_order(kind: str, liars: int, seeds: range) -> None:
    for seed in seeds:
        first, *others = [(doc.value, doc.digest(), fingerprint(doc)) for doc in replicas(kind, seed, liars)]
        assert all(each == first for each in others), f"seed {seed}"


@SEEDS
@pytest.mark.parametrize(("kind", "liars"), ORDER_DEPENDENT)
def test_fingerprints_differ_exactly_where_replicas_do(kind: str, liars: int, seeds: range) -> None:
    for seed in seeds:
        states = [((doc.value, doc.digest()), fingerprint(doc)) for doc in replicas(kind, seed, liars)]
        assert all((one[0] == two[0]) == (one[1] == two[1]) for one, two in combinations(states, 2)), f"seed {seed}"


def test_a_large_state_is_encoded_in_short_steps_to_the_bytes_of_its_snapshot() -> None:
    doc = Document("a")
    for number in range(SORTED_KEYS + 100):
        doc.map("m").map("inner").register(f"key {number}").set(number)
    doc.text("removed").append("x")
    doc.delete("removed")
    parts = list(doc.state_in_steps(live=False))
    assert b"".join(parts) == doc.snapshot()
    assert max(part.count(b"key ") for part in parts) <= STEP_OBJECTS
    assert fingerprint(doc) == fingerprint(Document.load(doc.snapshot(), "b"))


def test_a_purge_that_claims_to_have_seen_itself_is_skipped() -> None:
    a, b = apart("a", "b")
    a.list("k").append(1)
    purge_of(a, "a", 1, {a.index: a.upcoming})
    meet(a, b)
    assert b.value == {"k": [1]}
