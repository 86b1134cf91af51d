"""Generated models for tables, with edits whose merged result is known."""

import dataclasses
import enum
from collections.abc import Callable, Hashable
from copy import deepcopy
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import cache, partial
from itertools import permutations
from typing import Annotated, Any, NamedTuple
from uuid import UUID

import msgspec
import pytest

from gossamer.crdt import Change, Counter, Text


class Colour(enum.Enum):
    RED = 0
    BLUE = 1


@dataclasses.dataclass
class Item:
    name: str
    count: int
    unit: str


class Field(NamedTuple):
    """Each of ``edits`` makes a new value from the old one and a number that is never used twice."""

    annotation: Any
    default: Any
    edits: list[Callable]


def with_first_counted(items, number):
    return [dataclasses.replace(item, count=number) for item in items[:1]] + items[1:]


EPOCH = datetime(2026, 1, 1, tzinfo=UTC)
FIELDS = {
    "title": Field(str, "new", [lambda _, n: f"t{n}", lambda *_: ""]),
    "price": Field(Decimal, Decimal("0.10"), [lambda _, n: Decimal(n).scaleb(-2)]),
    "due": Field(datetime | None, None, [lambda _, n: EPOCH + timedelta(seconds=n), lambda *_: None]),
    "owner": Field(UUID, UUID(int=0), [lambda _, n: UUID(int=n)]),
    "colour": Field(Colour, Colour.RED, [lambda old, _: Colour(1 - old.value)]),
    "place": Field(tuple[int, bytes], (0, b""), [lambda _, n: (n, b"\xff")]),
    "votes": Field(Annotated[int, Counter], 5, [lambda old, n: old + n, lambda *_: 0]),
    "note": Field(Annotated[str, Text], "to do", [lambda old, n: f"{old} w{n}", lambda old, _: old[3:], lambda *_: ""]),
    "tags": Field(set[int], {-1, -2}, [lambda old, n: old | {n}, lambda old, _: {*sorted(old)[1:]}, lambda *_: set()]),
    "steps": Field(
        list[int],
        [-1, -2, -1],
        [lambda old, n: [*old[:1], n, *old[1:], n], lambda old, _: old[1:], lambda old, _: old[::-1], lambda *_: []],
    ),
    "items": Field(
        list[Item],
        [Item("tea", 1, "cup")],
        [lambda old, n: [*old, Item(f"i{n}", n, "kg")], with_first_counted, lambda old, _: old[1:]],
    ),
    "best": Field(Item | None, Item("tea", 1, "cup"), [lambda _, n: Item("tea", n, "cup"), lambda *_: None]),
    "maybe": Field(list[int] | None, None, [lambda _, n: [n], lambda *_: [], lambda *_: None]),
    "stock": Field(
        dict[int, Item],
        {0: Item("tea", 1, "cup")},
        [lambda old, n: old | {n % 2: Item("tea", n, "cup")}, lambda *_: {}],
    ),
    "groups": Field(
        dict[str, list[int]],
        {"a": [], "b": [0]},
        [lambda old, n: old | {"a": [n]}, lambda old, _: old | {"b": []}, lambda *_: {}],
    ),
}
LIBRARIES = ["dataclasses", "msgspec", "pydantic"]


@cache
def model_with(library, names):
    if library == "pydantic":
        pydantic = pytest.importorskip("pydantic")
        fields = {name: (FIELDS[name].annotation, FIELDS[name].default) for name in names}
        return pydantic.create_model("Record", __config__={"extra": "forbid"}, **fields)
    if library == "msgspec":
        return msgspec.defstruct("Record", [declared(msgspec, name) for name in names], omit_defaults=True)
    return dataclasses.make_dataclass("Record", [declared(dataclasses, name) for name in names])


def declared(library, name):
    annotation, default, _ = FIELDS[name]
    if isinstance(default, Hashable):
        return name, annotation, default
    return name, annotation, library.field(default_factory=partial(deepcopy, default))


def send(source, target, by_snapshot=False):
    if by_snapshot:
        target.join(source.snapshot())
    else:
        for change in source.changes_since(target.clock):
            target.apply([Change.decode(change.encode())])


def sync(*docs, by_snapshot=False):
    """Exchange until all have the same changes. Reconciliation writes too, and has to come to an end."""
    for _ in range(5):
        for source, target in permutations(docs, 2):
            send(source, target, by_snapshot)
        if all(doc.clock == docs[0].clock for doc in docs):
            assert len({doc.digest() for doc in docs}) == 1
            return
    raise AssertionError("the replicas keep writing")
