"""What may be done to a document, for the histories of ``strategies``: one thing at a time."""

from __future__ import annotations

import random
from collections.abc import Iterable
from typing import Any

from hypothesis import strategies as st

from gossamer.crdt import BoundExceeded, Counter, Document, List, Map, StrictSet, Text, TypeClash
from gossamer.crdt.types.objects import Objects
from tests import inside
from tests.crdt.oracle import Fresh

Action = tuple[str, tuple[str, ...], Any]
PATHS = (("a",), ("b",), ("m", "x"), ("m", "y"), ("m", "n", "z"), ("a", "x"))
ELEMENTS = ("e", 1, 1.0, True, "f")
ACTORS = ("ann", "bob", "cyd", "dan")  # their interned numbers differ from their order on most replicas

ARGUMENTS: dict[str, st.SearchStrategy[Any]] = {
    "counter": st.integers(-3, 5),
    "bounded": st.integers(-3, 5),
    "transfer": st.tuples(st.integers(0, 3), st.sampled_from(ACTORS)),
    "register": st.sampled_from(ELEMENTS),
    "multi": st.sampled_from(ELEMENTS),
    "set": st.tuples(st.booleans(), st.sampled_from(ELEMENTS)),
    "set-remove-wins": st.tuples(st.booleans(), st.sampled_from(ELEMENTS)),
    "flag": st.booleans(),
    "flag-disable-wins": st.booleans(),
    "delete": st.none(),
    "list": st.tuples(st.sampled_from(("insert", "object", "erase", "move")), st.integers(0, 7), st.integers(0, 7)),
    "inside": st.tuples(st.integers(0, 7), st.integers(0, 99)),
    "text": st.tuples(st.sampled_from(("insert", "insert", "erase")), st.integers(0, 7), st.integers(1, 4)),
}
OBJECTS = {"map": Map, "counter": Counter, "text": Text, "list": List, "set-remove-wins": StrictSet}  # put into lists
# What is done to maps in lists.
FIELDS = ("register", "counter", "set", "list", "list", "text", "inside", "inside", "inside", "delete")
DELETABLE = (*PATHS, ("m",), ("m", "n"))


def actions(kinds: Iterable[str] = tuple(ARGUMENTS), path: tuple[str, ...] | None = None) -> st.SearchStrategy[Action]:
    """What may be done: a kind, a path, and what that kind takes."""
    return st.one_of(
        st.tuples(
            st.just(kind),
            st.sampled_from(DELETABLE if kind == "delete" else PATHS) if path is None else st.just(path),
            ARGUMENTS[kind],
        )
        for kind in sorted(kinds)
    )


def perform(doc: Document, action: Action) -> tuple[str, str, Any] | None:
    """Do ``action``. Returns (kind, verb, argument) as the oracle counts it; ``None`` when it was refused."""
    kind, path, argument = action
    try:
        place: Objects = doc
        for key in path[:-1]:
            place = place.map(key)
        return act(doc, place, path[-1], kind, argument)
    except TypeClash, BoundExceeded:
        return None


def act(doc: Document, place: Any, key: str | int, kind: str, argument: Any) -> tuple[str, str, Any] | None:
    """Do one thing to what is at ``key`` of a document, map or list."""
    match kind:
        case "counter":
            handle = place.counter(key)
            (handle.increment if argument >= 0 else handle.decrement)(abs(argument))
            return kind, "add", argument
        case "bounded":
            escrow = place.bounded_counter(key)
            debt = min(0, inside.held(escrow)())
            (escrow.increment if argument >= 0 else escrow.decrement)(abs(argument))
            return kind, "grant", argument - debt if argument >= 0 else argument
        case "transfer":
            if argument[1] == doc.actor:
                return None
            place.bounded_counter(key).transfer(argument[0], to=argument[1])
            return "bounded", "move", argument
        case "register":
            place.register(key).set(argument)
            return kind, "write", argument
        case "multi":
            place.multi_value(key).set(argument)
            return kind, "write", argument
        case "set" | "set-remove-wins":
            present, element = argument
            members = place.set(key, remove_wins=kind != "set")
            (members.add if present else members.discard)(element)
            return kind, "add" if present else "remove", element
        case "flag" | "flag-disable-wins":
            flag = place.flag(key, disable_wins=kind != "flag")
            (flag.enable if argument else flag.disable)()
            return kind, "add" if argument else "remove", True
        case "list":
            return edit_list(place.list(key), argument)
        case "inside":
            return edit_inside(doc, place.list(key), *argument)
        case "text":
            return edit_text(place.text(key), argument)
        case "delete":
            place.delete(key)
            return "", "delete", None
    raise AssertionError(kind)


def edit_inside(doc: Document, values: List, at: int, seed: int) -> tuple[str, str, Any] | None:
    """Do what ``seed`` says to an object in a list, the first from an index on, if there is one."""
    size, store = len(values), doc.find(inside.path(values), inside.store(values))
    every = [(at + each) % size for each in range(size)]
    found = [(each, kinds) for each in every if (kinds := store.kinds(store.name(store.element_at(each))))]
    if not found:
        return None
    at, kinds = found[0]
    rng = random.Random(seed)
    if "list" in kinds and seed % 2:
        return edit_inside(doc, values.list(at), seed % 7, seed // 2)
    if "map" in kinds:
        kind = rng.choice(FIELDS)
        key = "l" if kind in ("list", "inside") else rng.choice("fgl")
        return act(doc, values.map(at), key, kind, random_argument(rng, kind))
    return act(doc, values, at, kinds[0], random_argument(rng, kinds[0]))


def names(handle: Any) -> list[Any]:
    """What the elements that show are called everywhere, behind the name of the beginning."""
    every = [handle.cursor(at).name for at in range(len(handle))]
    return [("", 0, 0), *every]


def places(handle: Any) -> list[Any]:
    """The same of the places that show them: slots, where elements were moved."""
    store = inside.doc(handle).find(inside.path(handle), inside.store(handle))
    actors = inside.doc(handle).actors.names
    every = [store.id_of(store.element_at(at)) for at in range(len(handle))]
    return [("", 0, 0), *((actors[actor], seq, offset) for actor, seq, offset in every)]


def edit_text(text: Any, argument: tuple[str, int, int]) -> tuple[str, str, Any] | None:
    verb, at, count = argument
    if verb == "insert":
        at %= len(text) + 1
        behind, letters = places(text)[at], "xyzw"[:count]
        text.insert(at, letters)
        return "text", "insert", (behind, list(letters))
    if not len(text):
        return None
    at %= len(text)
    count = min(count, len(text) - at)
    gone = names(text)[at + 1 : at + 1 + count]
    text.delete(at, count)
    return "text", "erase", gone


def edit_list(values: Any, argument: tuple[str, int, int]) -> tuple[str, str, Any] | None:
    verb, at, to = argument
    size = len(values)
    if verb == "insert":
        at %= size + 1
        behind = places(values)[at]
        values.insert(at, to)
        return "list", "insert", (behind, [to])
    if verb == "object":
        at %= size + 1
        behind, kind = places(values)[at], list(OBJECTS)[to % len(OBJECTS)]
        values.insert(at, OBJECTS[kind])
        return "list", "insert", (behind, [Fresh(kind)])
    if not size or (verb == "move" and at % size == to % size):
        return None
    at, to = at % size, to % size
    what = names(values)[at + 1]
    if verb == "erase":
        del values[at]
        return "list", "erase", [what]
    behind = places(values)[to if to < at else to + 1]
    values.move(at, to)
    return "list", "move", (behind, [what])


def random_argument(rng: random.Random, kind: str) -> Any:
    """What an action of that kind takes."""
    match kind:
        case "counter" | "bounded":
            return rng.randint(-3, 5)
        case "transfer":
            return rng.randint(0, 3), rng.choice(ACTORS)
        case "register" | "multi":
            return rng.choice(ELEMENTS)
        case "set" | "set-remove-wins":
            return rng.random() < 0.6, rng.choice(ELEMENTS)
        case "list" | "text":
            verbs = ("insert", "object", "erase", "move") if kind == "list" else ("insert", "insert", "erase")
            return rng.choice(verbs), rng.randint(0, 7), rng.randint(1, 4)
        case "inside":
            return rng.randint(0, 7), rng.randint(0, 99)
        case "delete":
            return None
    return rng.random() < 0.6
