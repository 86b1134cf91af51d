"""Watches and live queries show a client's write only after its commit."""

from __future__ import annotations

import asyncio
import threading
from contextlib import aclosing, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from gossamer import Client, Node, SpaceReadOnly
from gossamer.mesh.state.disk.sqlite import SqliteStorage
from gossamer.mesh.state.disk.volume import VolumeFull

OPTIONS = {"listen": "127.0.0.1:0", "discovery": False}
TEXTS = "SELECT text FROM notes ORDER BY _id"


@dataclass
class Note:
    text: str


class SlowDisk:
    """Stops the commit that has the note "held", and then stores or refuses it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, is_full: bool) -> None:
        self.has_begun = threading.Event()
        self.may_end = threading.Event()
        commit = SqliteStorage.commit

        def slow_commit(storage, puts, deletes=()) -> None:
            if any(b"held" in value for _, _, value in puts):
                self.has_begun.set()
                assert self.may_end.wait(60)
                if is_full:
                    raise VolumeFull("the disk is full")
            commit(storage, puts, deletes)

        monkeypatch.setattr(SqliteStorage, "commit", slow_commit)


async def collect(items, into: list) -> None:
    async with aclosing(items):
        async for item in items:
            into.append(item)


async def until(condition) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 - the lists have no event
            await asyncio.sleep(0.01)


async def write_through_a_slow_disk(client: Client, disk: SlowDisk, is_full: bool, seen: list[list]) -> None:
    """Write "held" and then "last", while tasks add what they see to the lists in ``seen``."""
    notes = client.table("notes", Note)
    await notes.put("1", Note("first"))
    await until(lambda: all("first" in repr(items) for items in seen))
    write = asyncio.create_task(notes.put("2", Note("held")))
    try:
        await until(disk.has_begun.is_set)
        seen.append(late := [])
        late_query = asyncio.create_task(collect(client.live(TEXTS), late))
        for _ in range(5):  # a read does not wait for the disk, and these give the watches time to go wrong
            assert len(await client.sql(TEXTS)) == 2
            await asyncio.sleep(0.02)
        assert "held" not in repr(seen)
    finally:
        disk.may_end.set()
    if is_full:
        with pytest.raises(SpaceReadOnly):
            await write
    else:
        await write
    async with asyncio.timeout(60):
        while True:
            with suppress(SpaceReadOnly):
                await notes.put("3", Note("last"))
                break
            await asyncio.sleep(0.02)
    await until(lambda: all("last" in repr(items) for items in seen))
    late_query.cancel()
    assert ["held" in repr(items) for items in seen] == [not is_full] * len(seen)


@pytest.mark.parametrize("is_full", [False, True])
async def test_the_clients_of_a_shared_directory(tmp_path: Path, monkeypatch, is_full: bool) -> None:
    disk = SlowDisk(monkeypatch, is_full)
    async with Client(data=tmp_path, node=OPTIONS) as client, client.table("notes", Note).watch() as watch:
        changes: list = []
        results: list = []
        tasks = [
            asyncio.create_task(collect(watch, changes)),
            asyncio.create_task(collect(client.live(TEXTS), results)),
        ]
        await write_through_a_slow_disk(client, disk, is_full, [changes, results])
        for task in tasks:
            task.cancel()
    assert [change.id for change in changes] == (["1", "3"] if is_full else ["1", "2", "3"])


@pytest.mark.parametrize("is_full", [False, True])
async def test_the_program_of_the_member(tmp_path: Path, monkeypatch, is_full: bool) -> None:
    disk = SlowDisk(monkeypatch, is_full)
    async with Node(data=tmp_path, **OPTIONS) as node, Client(node.addresses) as client:
        readers = (node.table("notes", Note).watch(), node.space().watch(), node.live(TEXTS))
        seen: list[list] = [[] for _ in readers]
        tasks = [asyncio.create_task(collect(*pair)) for pair in zip(readers, seen, strict=True)]
        values: list = []
        node.space().on_change(values.append, "notes")
        await write_through_a_slow_disk(client, disk, is_full, [*seen, values])
        for task in tasks:
            task.cancel()
