"""A dishonest actor forgets any elements without asking, while others edit. All replicas end with the same."""

from __future__ import annotations

from functools import partial
from random import Random
from typing import Any

import pytest

from crdt import Change, Counter, Document
from crdt.core.causal import STORES, more_limits
from crdt.core.clock import INDEX_BITS, INDEX_MASK
from crdt.sequence.entries import PurgeValues
from crdt.types.text import PurgeText
from tests.laws import require_sound, told


def edit(rng: Random, doc: Document, kind: str) -> None:
    handle: Any = doc.text("k") if kind == "text" else doc.list("k")
    size, draw = len(handle), rng.random()
    if size and draw < 0.2:
        del handle[rng.randrange(size)]
    elif size > 1 and draw < 0.55 and kind == "list":
        handle.move(rng.randrange(size), rng.randrange(size))
    elif kind == "objects" and size and draw < 0.55:
        handle.counter(rng.randrange(size)).increment(rng.randrange(1, 100))
    elif kind == "objects":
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


def check(kind: str, seed: int) -> None:
    rng, changes = Random(seed), list[Change]()
    docs = [Document(name, on_change=lambda each: changes.append(Change.decode(each.encode()))) for name in "abc"]
    liar = rng.choice(docs)
    for _ in range(rng.randint(5, 60)):
        doc, other = rng.sample(docs, 2)
        match rng.randrange(10):
            case 0:
                purge(rng, liar, kind)
            case 1 | 2:
                told(doc, partial(doc.apply, [each for each in changes if each.last <= other.clock.get(each.actor)]))
            case 3:
                told(doc, partial(doc.join, other.snapshot()))
            case _:
                edit(rng, doc, kind)
    joiner = Document("joiner")
    for doc in docs:
        joiner.join(doc.snapshot())
    for doc in (*docs, Document("observer")):
        doc.apply(rng.sample(changes, len(changes)))
        require_sound(doc)
        assert (doc.value, doc.digest()) == (joiner.value, joiner.digest()), f"seed {seed}"


@pytest.mark.parametrize("seeds", [60, pytest.param(3000, marks=pytest.mark.soak)])
@pytest.mark.parametrize("kind", ["text", "list", "objects"])
def test_purges_that_nobody_was_asked_about_leave_all_replicas_equal(kind: str, seeds: int) -> None:
    for seed in range(seeds):
        check(kind, seed)
