"""A dishonest actor forgets any elements without asking, while others edit. All replicas end with the same.

The tests marked ``OPEN`` show the exceptions that docs/guarantees.md lists.
"""

from __future__ import annotations

from functools import partial
from random import Random
from typing import Any

import pytest

from crdt import Change, Counter, Document
from crdt.core.causal import STORES, more_limits, write_limits
from crdt.core.clock import INDEX_BITS, INDEX_MASK
from crdt.sequence.entries import PurgeValues
from crdt.types.bounded import ForgetBounded
from crdt.types.counter import Forget
from crdt.types.text import PurgeText
from tests.crdt.company import apart, meet, tell
from tests.laws import require_sound, told

FORGET = {"counter": Forget, "bounded": ForgetBounded}
OPEN = pytest.mark.xfail(strict=True, raises=AssertionError, reason="a limit stated in docs/guarantees.md#trust")


def edit(rng: Random, doc: Document, kind: str) -> None:
    handle: Any = doc.text("k") if kind == "text" else doc.list("k")
    size, draw = len(handle), rng.random()
    if size and draw < 0.2:
        del handle[rng.randrange(size)]
    elif size > 1 and ((draw < 0.55 and kind == "list") or (draw > 0.7 and kind == "moved objects")):
        handle.move(rng.randrange(size), rng.randrange(size))
    elif kind.endswith("objects") and size and draw < 0.55:
        handle.counter(rng.randrange(size)).increment(rng.randrange(1, 100))
    elif kind.endswith("objects"):
        handle.insert(rng.randint(0, size), Counter)
    else:
        handle.insert(rng.randint(0, size), "".join(rng.sample("abcdefghijklmnopqrstuvwxyz", rng.randint(1, 3))))


def purge(rng: Random, doc: Document, kind: str) -> None:
    """Forget some elements, removed or not, and lie about what hangs on them."""
    if (store := doc.find(("k",), STORES["text" if kind == "text" else "list"])) is None:
        return
    every = [(s.first & INDEX_MASK, (s.first >> INDEX_BITS) + at) for s in store.spans for at in range(s.size)]
    chosen = sorted(rng.sample(every, min(len(every), rng.randint(1, 3))))
    targets = store.targets([(actor, number, number) for actor, number in chosen], doc)
    known = {actor: rng.choice((each.last, 1)) for actor, each in store.authors.items() if rng.random() < 0.8}
    doc.write((PurgeText if kind == "text" else PurgeValues)("k", targets, more_limits(known, doc)), True)


def count(rng: Random, doc: Document, kind: str) -> None:
    if "k" in doc.value and rng.random() < 0.4:
        doc.delete("k")
    else:
        getattr(doc, kind)("k").increment(rng.randrange(1, 100))


def forget(rng: Random, doc: Document, kind: str) -> None:
    """Forget a row of a counter, removed or not."""
    if (store := doc.find(("k",), STORES[kind])) is not None and store.table:
        actor = rng.choice(sorted(store.table))
        doc.write(FORGET[kind]("k", write_limits({actor: store.table[actor].last}, doc)), True)


def check(kind: str, seed: int, liars: int = 1) -> None:
    rng, changes = Random(seed), list[Change]()
    docs = [Document(name, on_change=lambda each: changes.append(Change.decode(each.encode()))) for name in "abc"]
    dishonest = rng.sample(docs, liars)
    write, lie = (count, forget) if kind in FORGET else (edit, purge)
    for _ in range(rng.randint(5, 60)):
        doc, other = rng.sample(docs, 2)
        match rng.randrange(10):
            case 0:
                lie(rng, dishonest[len(changes) % liars], kind)
            case 1 | 2:
                told(doc, partial(doc.apply, [each for each in changes if each.last <= other.clock.get(each.actor)]))
            case 3:
                told(doc, partial(doc.join, other.snapshot()))
            case _:
                write(rng, doc, kind)
    joiner = Document("joiner")
    for doc in docs:
        joiner.join(doc.snapshot())
    for doc in (*docs, Document("observer")):
        doc.apply(rng.sample(changes, len(changes)))
        require_sound(doc)
        assert (doc.value, doc.digest()) == (joiner.value, joiner.digest()), f"seed {seed}"


@pytest.mark.parametrize("seeds", [60, pytest.param(3000, marks=pytest.mark.soak)])
@pytest.mark.parametrize(
    ("kind", "liars"),
    [
        *((kind, 1) for kind in ("text", "list", "objects")),
        *(pytest.param(kind, 1, marks=OPEN) for kind in FORGET),
        pytest.param("text", 2, marks=OPEN),
    ],
)
def test_purges_that_nobody_was_asked_about_leave_all_replicas_equal(kind: str, liars: int, seeds: int) -> None:
    for seed in range(seeds):
        check(kind, seed, liars)


def test_purges_beside_moved_objects_leave_all_replicas_equal() -> None:
    """These seeds do not reach the rare exception below."""
    for seed in range(60):
        check("moved objects", seed)


def purge_of(doc: Document, actor: str, number: int, known: dict[int, int]) -> None:
    """Forget the element of the list that ``actor`` has inserted as its ``number``-th."""
    targets = doc.find(("k",), STORES["list"]).targets([(doc.actors.indices[actor], number, number)], doc)
    doc.write(PurgeValues("k", targets, more_limits(known, doc)), True)


def value_after(*sources: Document) -> object:
    observer = Document("observer")
    for each in sources:
        tell(each, observer)
    return observer.value["k"]


def test_a_purge_that_claims_to_have_seen_itself_is_skipped() -> None:
    a, b = apart("a", "b")
    a.list("k").append(1)
    purge_of(a, "a", 1, {a.index: a.upcoming})
    meet(a, b)
    assert b.value == {"k": [1]}


@OPEN
def test_two_purges_that_disagree_on_what_hangs_on_an_element() -> None:
    a, b, c = apart("a", "b", "c")
    for each in (3, 2, 1):
        a.list("k").insert(0, each)
    tell(a, b, c)
    purge_of(b, "a", 2, {b.actors.indices["a"]: 3})
    purge_of(c, "a", 2, {})
    assert value_after(b, c) == value_after(c, b)


@OPEN
def test_a_purge_of_the_place_to_which_a_removed_object_was_moved() -> None:
    a, b, c = apart("a", "b", "c")
    a.list("k").insert(0, Counter)
    a.list("k").extend("xy")
    tell(a, b, c)
    b.list("k").move(0, 1)
    b.list("k").counter(1).increment()
    c.list("k").move(0, 2)
    del c.list("k")[2]
    purge_of(c, "c", 1, {})
    assert value_after(b, c) == value_after(c, b)


@OPEN
def test_a_row_that_is_forgotten_while_its_actor_counts() -> None:
    a, b, c = apart("a", "b", "c")
    a.counter("k").increment(5)
    tell(a, b)
    b.delete("k")
    forget(Random(0), b, "counter")
    a.counter("k").increment()
    tell(a, c)
    c.delete("k")
    a.counter("k").increment()
    assert value_after(a, b, c) == value_after(b, a, c)
