"""Laws of every registered type, also of a new one: what its handle can do is read from its signatures."""

from __future__ import annotations

import functools
import inspect
import random
from annotationlib import Format
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from gossamer.crdt import Change, CrdtError, Document
from gossamer.crdt.types.handle import HANDLES
from tests.crdt.replicas import apart
from tests.laws import require_join_laws, require_same, require_sound, state, told

ARGUMENTS: dict[str, tuple[Any, ...]] = {  # by annotation
    "int": (0, 1, 2, 5, -1),
    "float": (0.0, 1.5),
    "bool": (True, False),
    "str": ("ann", "bob", "cyd", "x"),
    "Value": ("e", 1, 1.0, True, None, ["f"]),
    "Iterable[Value]": ([], ["e", 1], ["f", "e"]),
}
REFUSED = (CrdtError, ValueError, LookupError, TypeError)


@functools.cache
def writes(handle: type[Any]) -> list[tuple[str, list[str]]]:
    """Its public methods that return nothing, and the annotations of what they take."""
    found = []
    for name in dir(handle):
        method = inspect.getattr_static(handle, name)
        if name.startswith("_") or not inspect.isfunction(method) or hasattr(method, "__wrapped__"):
            continue
        signature = inspect.signature(method, annotation_format=Format.STRING)
        taken = [each for each in [*signature.parameters.values()][1:] if each.kind is each.POSITIONAL_OR_KEYWORD]
        given = [str(each.annotation) for each in taken if each.default is each.empty or str(each.annotation) == "int"]
        if signature.return_annotation == "None" and set(given) <= set(ARGUMENTS):
            found.append((name, given))
    return found


def write(doc: Document, kind: str, rng: random.Random) -> None:
    """Do anything that its handle can do."""
    name, taken = rng.choice(writes(HANDLES[kind]))
    getattr(HANDLES[kind](doc, ("m", "x")), name)(*(rng.choice(ARGUMENTS[each]) for each in taken))


def attempt(doc: Document, kind: str, rng: random.Random) -> None:
    """The same, or delete it. What is refused changes nothing."""
    before = state(doc)
    try:
        if rng.random() < 0.8:
            write(doc, kind, rng)
        else:
            doc.map("m").delete("x")
            assert "x" not in doc.map("m"), "a removal that leaves what its author had seen"
    except REFUSED:
        assert state(doc) == before


@pytest.mark.parametrize("kind", sorted(set(HANDLES) - {"map"}))  # what a map does is done to what is under its keys
@settings(max_examples=15, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(seed=st.integers(0, 1 << 32))
def test_every_type_obeys_the_laws(kind: str, seed: int) -> None:
    assert writes(HANDLES[kind]), "nothing can be written, as far as its signatures say"
    rng = random.Random(seed)
    docs = apart("ann", "bob", "cyd")
    for _ in range(12):
        doc = rng.choice(docs)
        if rng.random() < 0.7:
            attempt(doc, kind, rng)
        else:
            other = rng.choice(docs)
            told(doc, lambda doc=doc, other=other: doc.apply(other.changes_since(doc.clock)))  # type: ignore[misc]
    require_join_laws(*(doc.snapshot() for doc in docs))
    changes = {(each.actor, each.seq): each.encode() for doc in docs for each in doc.changes_since({})}
    late = Document("observer")
    for raw in rng.sample([*changes.values()], len(changes)):  # in any order
        late.apply([Change.decode(raw)])
    for doc in docs:
        doc.apply([Change.decode(raw) for raw in changes.values()])
    require_same([late, *docs])
    for doc in (late, Document.load(late.snapshot(), actor="new")):
        assert state(doc) == state(late)
        require_sound(doc)
    before = state(late)
    with pytest.raises(ZeroDivisionError), late.transaction():
        for _ in range(4):
            with suppress(*REFUSED):
                write(late, kind, rng)
        raise ZeroDivisionError
    assert state(late) == before, "a transaction that was not taken back"
