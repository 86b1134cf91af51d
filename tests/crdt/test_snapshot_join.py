"""A join does not check again what the document already holds. The outcome is the same as if the whole snapshot had
been checked first, also for forged snapshots."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.crdt import CrdtError, Document
from tests.laws import state

ACTORS = ("bob", "ann", "cyd")


def join_both_ways(doc: Document, snapshot: bytes) -> None:
    """Join ``snapshot``, and compare with a copy of ``doc`` that joins it after an empty document has checked it."""
    twin = Document.load(doc.snapshot(), "twin")
    try:
        checked = Document.load(snapshot, "check").snapshot()
    except CrdtError:
        with suppress(CrdtError):  # a snapshot that has nothing new is not read
            doc.join(snapshot)
    else:
        assert doc.join(snapshot) == twin.join(checked)
    assert state(doc) == state(twin)


def write(rng: random.Random) -> Callable[[Document], Any]:
    """One operation, the same on any replica."""
    place, key = rng.choice(("", "m", "m", "o")), f"k{rng.randrange(16)}"
    kind, number = rng.randrange(14), rng.randrange(5)

    def act(doc: Document) -> None:
        at = doc.map("o").map("n") if place == "o" else doc.map(place) if place else doc
        match kind:
            case 0 | 1:
                at.delete(key)
            case 2:
                at.counter(f"c{key}").increment()
            case 3:
                at.map(f"d{number}")[key] = number
            case 4:
                at.delete(f"d{number}")
            case 5 | 6 | 7:
                doc.set("s").add(key)
            case 8 | 9:
                doc.set("s").discard(key)
            case 10 if number == 0:
                doc.delete(place or "s")
            case 11:
                doc.list("l").append(number)
            case _:
                at.register(key).set(number)

    return act


def forged(snapshot: bytes, rng: random.Random) -> bytes:
    """``snapshot`` with something in it that is wrong, or in another order."""
    parts = msgpack.unpackb(snapshot, strict_map_key=False)
    arrays = [parts[6], *(each[2] for each in parts[6] if each[1] == "map")]
    array = rng.choice(arrays)
    match rng.randrange(7):
        case 0 if array:
            array.append(rng.choice(array))
        case 1:
            rng.shuffle(array)
        case 2 if parts[2]:
            at = rng.randrange(len(parts[2]))
            parts[2][at] = max(0, parts[2][at] - rng.randrange(4))
        case 3 if array:
            each = rng.choice(array)
            if each[1] == "register":
                each[2][0][rng.randrange(4)] = rng.choice((0, 1, 99, b"\x01", b"\xcc\x01"))
        case 4 if array:
            rng.choice(array)[0] = rng.choice(array)[0]
        case 5:
            array.clear()
        case _:
            for each in parts[6]:
                if each[1] == "set" and each[2][0]:
                    each[2][0][rng.randrange(len(each[2][0]))] = rng.choice((b"\xa2k1", b"\x01\x01", each[2][0][0]))
    return msgpack.packb(parts)  # type: ignore[no-any-return]


@pytest.mark.slow
@settings(max_examples=100)
@given(st.randoms(use_true_random=False), st.booleans())
def test_a_join_is_that_of_a_checked_snapshot(rng: random.Random, is_forged: bool) -> None:
    docs = [Document(actor, lambda: 1000) for actor in ACTORS]
    for doc in docs[: rng.randrange(1, 4)]:
        for _ in range(rng.randrange(40)):
            write(rng)(doc)
    for _ in range(rng.randrange(1, 14)):
        doc, other = rng.sample(docs, 2)
        for _ in range(rng.randrange(5)):
            write(rng)(other)
        if is_forged and rng.random() < 0.5:
            join_both_ways(Document.load(doc.snapshot(), "copy"), forged(other.snapshot(), rng))
        else:
            join_both_ways(doc, other.snapshot())
