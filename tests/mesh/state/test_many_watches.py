"""A write concerns only the watches of its key, however many others a space has."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from typing import Any

import pytest

from gossamer import Node
from gossamer.mesh.base.reader import Reader
from gossamer.mesh.state.space import Space
from tests import inside


@dataclass
class Note:
    text: str


WATCHERS: dict[str, Callable[[Space, str], Any]] = {
    "table": lambda space, key: space.table(key, Note).watch(),
    "key": lambda space, key: space.watch(key),
    "callback": lambda space, key: space.on_change(lambda change: None, key),
    "live": lambda space, key: space.live(f"SELECT count(*) FROM {key}"),
}


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    async with Node("desk", listen="127.0.0.1:0", discovery=False) as node:
        yield node


def readers_visited_by(work: Callable[[], object]) -> set[int]:
    """Return the ids of the readers of which ``work`` uses any attribute."""
    visited = set()

    def note_visit(reader: object, name: str) -> Any:
        visited.add(id(reader))
        return object.__getattribute__(reader, name)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Reader, "__getattribute__", note_visit)
        work()
    return visited


@pytest.mark.parametrize("kind", WATCHERS)
async def test_a_write_visits_no_watch_of_another_table(node: Node, kind: str) -> None:
    space = node.space()
    tables = {key: space.table(key, Note) for key in "abcde"}
    watches = [WATCHERS[kind](space, key) for key in tables]
    if kind == "live":
        for query in watches:
            await anext(query)
    visited = readers_visited_by(lambda: tables["a"].add(Note("new")))
    assert len(visited) == (2 if kind == "table" else 1)  # the watches of a table share a further reader


async def test_callbacks_run_in_the_order_of_their_registration_whatever_their_keys(node: Node) -> None:
    space = node.space()
    paths = [("b",), (), ("a",), ("b", "x"), (), ("c",), ("a", "x")]
    called: list[int] = []
    for number, path in enumerate(paths):
        space.on_change(lambda change, number=number: called.append(number), path)
    await asyncio.sleep(0)
    with space.transaction():
        for key in "cab":
            space.map(key)["x"] = 1
    await asyncio.sleep(0)
    assert called == list(range(len(paths)))


async def test_a_closed_watch_receives_nothing_and_a_new_one_takes_its_place(node: Node) -> None:
    notes = node.table("notes", Note)
    closed = [notes.watch(), node.space().watch("notes")]
    for watch in closed:
        await watch.aclose()
    notes["a"] = Note("unwatched")
    successor = notes.watch()
    for watch in closed:
        await watch.aclose()
    notes["a"] = Note("watched")
    assert [watch.take_all() for watch in closed] == [[], []]
    assert [(change.old, change.new) for change in successor.take_all()] == [(Note("unwatched"), Note("watched"))]


async def test_abandoned_watches_leave_nothing_behind(node: Node) -> None:
    notes = node.table("notes", Note)
    notes.watch()
    node.space().watch("other")
    gc.collect()
    notes["a"] = Note("new")
    replica = inside.replica(node.space())
    assert replica.doc.before_write is None
    await node.space().watch("closed").aclose()
    assert not replica.watches.subscribers
