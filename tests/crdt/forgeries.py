"""Random edits and forged purges of the key "k", and small histories whose result depends on the order."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

from gossamer.crdt import Counter, Document
from gossamer.crdt.core.causal import STORES, more_limits
from gossamer.crdt.sequence.edits import write_targets
from gossamer.crdt.sequence.nested import PurgeValues
from gossamer.sim.chaos.byzantine import FORGET, forge_purge

COMMUTING = [("text", 1), ("list", 1), ("objects", 1)]  # what is at the key, and how many actors forge purges
ORDER_DEPENDENT = [("text", 2), ("moved objects", 2), ("counter", 1), ("bounded", 1)]

Tell = Callable[[Document, Document], None]  # the second receives the changes of the first


def edit(rng: Random, doc: Document, kind: str) -> None:
    if kind in FORGET:
        if "k" in doc.value and rng.random() < 0.4:
            doc.delete("k")
        else:
            (doc.counter("k") if kind == "counter" else doc.bounded_counter("k")).increment(rng.randrange(1, 100))
        return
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
    forge_purge(rng, doc, "k", "list" if kind.endswith("objects") else kind)


def purge_of(doc: Document, actor: str, number: int, known: dict[int, int]) -> None:
    """Forget the element of the list that ``actor`` has inserted as its ``number``-th."""
    targets = write_targets(doc.find(("k",), STORES["list"]), [(doc.actors.indices[actor], number, number)], doc)
    doc.write(PurgeValues("k", targets, more_limits(known, doc)), True)


def two_purges_that_disagree_on_what_hangs_on_an_element(a: Document, b: Document, c: Document, tell: Tell) -> None:
    for each in (3, 2, 1):
        a.list("k").insert(0, each)
    tell(a, b)
    tell(a, c)
    purge_of(b, a.actor, 2, {b.actors.indices[a.actor]: 3})
    purge_of(c, a.actor, 2, {})


def a_purge_of_the_place_to_which_a_removed_object_was_moved(a: Document, b: Document, c: Document, tell: Tell) -> None:
    a.list("k").insert(0, Counter)
    a.list("k").extend("xy")
    tell(a, b)
    tell(a, c)
    b.list("k").move(0, 1)
    b.list("k").counter(1).increment()
    c.list("k").move(0, 2)
    del c.list("k")[2]
    purge_of(c, c.actor, 1, {})


def a_row_that_is_forgotten_while_its_actor_counts(a: Document, b: Document, c: Document, tell: Tell) -> None:
    a.counter("k").increment(5)
    tell(a, b)
    b.delete("k")
    purge(Random(0), b, "counter")
    a.counter("k").increment()
    tell(a, c)
    c.delete("k")
    a.counter("k").increment()


HISTORIES = [
    two_purges_that_disagree_on_what_hangs_on_an_element,
    a_purge_of_the_place_to_which_a_removed_object_was_moved,
    a_row_that_is_forgotten_while_its_actor_counts,
]
