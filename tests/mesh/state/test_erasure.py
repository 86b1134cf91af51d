"""``gossamer compact`` on real files. The oracle searches all their bytes, also inside zlib streams."""

import asyncio
import json
import os
import re
import sqlite3
import tempfile
import time
import zlib
from contextlib import closing, suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Annotated

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer import ControlSocket, Node, StorageFault, Text
from gossamer.crdt.mirror import statement_run
from gossamer.mesh.core.compaction import CompactionExtension
from gossamer.mesh.state.disk.space_budget import SpaceBudget
from gossamer.mesh.trust.admin_key import AdminKey
from gossamer.mesh.trust.statements import Privacy
from gossamer.sim import World
from tests.inside import replica
from tests.mesh.cli.fake_node import eventually
from tests.mesh.cli.test_commands import gossamer

MARK = re.compile(rb"mark-\d{6}-end")
PAGED_MIN = 32


@pytest.fixture(autouse=True, scope="module")
def small_blocks_and_no_secure_delete():
    """Some builds of SQLite overwrite most deleted bytes by default, which would hide a missing rewrite."""
    connect = sqlite3.connect

    def connect_without_secure_delete(*arguments, **options):
        connection = connect(*arguments, **options)
        connection.execute("PRAGMA secure_delete = OFF")
        return connection

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sqlite3, "connect", connect_without_secure_delete)
        patch.setattr("gossamer.crdt.engine.paging.PAGED_MIN", PAGED_MIN)
        patch.setattr("gossamer.crdt.core.blocks.BLOCK_ENTRIES", 8)
        yield


@dataclass
class Customer:
    name: str
    phones: list[str]
    tags: set[str]
    address: dict[str, str]
    notes: Annotated[str, Text]


def customer(number: int) -> Customer:
    name, phone, tag, street, notes = (f"mark-{number:05}{field}-end" for field in range(5))
    return Customer(name, [phone], {tag}, {"street": street}, notes)


def marks_of(value: object) -> set[bytes]:
    return set(MARK.findall(repr(value).encode()))


def marks_in_bytes(raw: bytes) -> set[bytes]:
    found = set(MARK.findall(raw))
    for start in re.finditer(rb"\x78[\x01\x5e\x9c\xda]", raw):
        stream = zlib.decompressobj()
        plain = b""
        with suppress(zlib.error):  # in small steps, so that the beginning of a torn stream counts too
            for at in range(start.start(), len(raw), 64):
                plain += stream.decompress(raw[at : at + 64])
                if stream.eof:
                    break
        found.update(MARK.findall(plain))
    return found


def marks_in(path: Path) -> set[bytes]:
    """The marks in a file, or in all files of a folder."""
    # Windows cannot read locked bytes. Both files have only locks, page numbers and checksums.
    files = [file for file in (path, *path.rglob("*")) if file.is_file() and not file.name.endswith(("lock", "-shm"))]
    return {mark for file in files for mark in marks_in_bytes(file.read_bytes())}


def node_in(data: Path, **options) -> Node:
    return Node(data.name, data=data, listen="127.0.0.1:0", discovery=False, **options)


async def problems_of(node: Node) -> str:
    result = await CompactionExtension.of(node).compact()
    return " ".join(problem.text for problem in result.problems)


class Shop:
    """A node with one table, and the records that it should have."""

    def __init__(self, folder: Path, kind: str) -> None:
        self.data = folder / "shop"
        self.kind = kind
        self.records: dict[str, Customer] = {}
        self.numbers = count()
        self.key, _ = AdminKey.create("shop", os.urandom)
        invitation = self.key.invite("shop", "admin", int(time.time() * 1000), os.urandom)
        self.invite = invitation.text if kind == "private" else None

    async def start(self) -> None:
        self.node = node_in(self.data, invite=self.invite)
        await self.node.start()
        if self.kind == "private":
            CompactionExtension.of(self.node).context.rights.trust.add([self.key.sign(Privacy("hr"))])
            self.space = self.node.namespace("hr", private=True).space("crm")
        else:
            self.space = self.node.space("crm", replicas=1 if self.kind == "partial" else None)

    @property
    def table(self):
        return self.space.table("customers", Customer, index=["name"])

    async def do(self, step: str, amount: int) -> None:
        ids = sorted(self.records)
        if step == "add":
            new = {f"{number:05}": customer(number) for _, number in zip(range(amount), self.numbers, strict=False)}
            self.table.update(new)
            self.records |= new
        elif step == "replace" and ids:
            id = ids[amount % len(ids)]
            with self.table.edit(id) as record:
                record.name = customer(next(self.numbers)).name
            self.records[id] = record
        elif step == "delete":
            for id in ids[:: amount % 7 + 1]:
                del self.table[id]
                del self.records[id]
        elif step == "expire" and ids:
            before = ids[amount % len(ids)]
            self.table.expire(before=before)
            self.records = {id: record for id, record in self.records.items() if id >= before}
        elif step == "clear":
            self.table.clear()
            self.records.clear()
        elif step == "query":
            await self.check_reads()
        elif step == "compact":
            await self.check_erasure()
        elif step == "restart":
            await self.node.stop()
            await self.start()
        await self.space.flush()

    async def check_reads(self) -> None:
        names = sorted(record.name for record in self.records.values())
        assert dict(self.table) == self.records
        assert [record.name for record in self.table.select(order="name").values()] == names
        assert list(self.table.select(order="notes")) == sorted(self.records)  # this stores the field in the mirror
        assert [row["name"] for row in await self.space.sql("SELECT * FROM customers ORDER BY name")] == names

    async def check_erasure(self) -> None:
        digest = self.space.digest()
        assert not await problems_of(self.node)
        assert self.space.digest() == digest
        backup = self.data.with_name("backup")
        found_at_once = marks_in(self.data)
        await self.node.backup(backup)
        live = marks_of(self.records)
        for found in (found_at_once, marks_in(backup)):
            assert not found - live
            assert len(found) >= len(live) // 2  # the oracle sees records, except where a page boundary splits them


STEPS = st.tuples(
    st.sampled_from(["add", "replace", "delete", "expire", "clear", "query", "compact", "restart"]), st.integers(1, 50)
)
STORED_INDEX = [("compact", 1), ("query", 1)]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["ordinary", "partial", "private"])
@given(size=st.sampled_from([5, 2 * PAGED_MIN]), steps=st.lists(STEPS, min_size=2, max_size=7))
@example(size=5, steps=[("query", 1), ("delete", 1), ("compact", 1), ("add", 50), ("query", 1)])
@example(size=2 * PAGED_MIN, steps=[*STORED_INDEX, ("expire", 21), ("delete", 2), ("restart", 1)])
@settings(max_examples=max(6, settings().max_examples // 10), deadline=None)
def test_no_file_and_no_later_backup_has_a_deleted_value(kind, size, steps) -> None:
    async def run(shop: Shop) -> None:
        await shop.start()
        try:
            for step in [("add", size), *steps, ("compact", 1), ("query", 1), ("restart", 1), ("query", 1)]:
                await shop.do(*step)
        finally:
            await shop.node.stop()
        assert not marks_in(shop.data) - marks_of(shop.records)

    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(run(Shop(Path(folder), kind)))


@pytest.mark.parametrize("size", [5, 2 * PAGED_MIN])
def test_the_trash_is_erased_only_once_it_was_emptied(size, tmp_path) -> None:
    async def run(shop: Shop) -> None:
        await shop.start()
        try:
            await shop.do("add", size)
            table = shop.space.table("customers", Customer, trash=True)
            trashed = {id: shop.records.pop(id) for id in sorted(shop.records)[::2]}
            for id in trashed:
                del table[id]
            assert not await problems_of(shop.node)
            await shop.check_reads()
            assert marks_in(shop.data) & marks_of(trashed)
            assert table.empty_trash() == len(trashed)
            await shop.check_erasure()
        finally:
            await shop.node.stop()

    asyncio.run(run(Shop(tmp_path, "ordinary")))


async def add_and_delete(node: Node) -> set[bytes]:
    table = node.table("customers", Customer)
    table.update({str(number): customer(number) for number in range(2 * PAGED_MIN)})
    await node.space().flush()
    return marks_of(table.pop("7"))


async def test_the_command_erases_on_all_members_and_names_an_offline_one(tmp_path, capsys) -> None:
    command = ("compact", "--data", str(tmp_path / "hub"))
    async with node_in(tmp_path / "hub", extensions=[ControlSocket]) as hub:
        async with node_in(tmp_path / "till", bootstrap=hub.addresses) as till:
            await hub.wait_for_members(2)
            deleted = await add_and_delete(till)
            await till.space().flush()
            assert deleted & marks_in(tmp_path)
            assert await gossamer(*command, "--all", "--json") == 0
            assert json.loads(capsys.readouterr().out) == {"compacted": ["hub", "till"], "problems": []}
            assert not deleted & marks_in(tmp_path)
        assert await gossamer(*command, "--all") == 1
        assert "till may still have deleted data" in capsys.readouterr().out
        assert await gossamer(*command) == 0


async def test_a_reader_of_the_database_is_reported(tmp_path, monkeypatch) -> None:
    async with node_in(tmp_path / "shop") as node:
        deleted = await add_and_delete(node)
        with closing(sqlite3.connect(tmp_path / "shop/state.db")) as reader, monkeypatch.context() as patch:
            patch.setattr("gossamer.mesh.state.erasure.READERS_S", 0.0)
            reader.executescript("BEGIN; SELECT count(*) FROM frames")
            assert "is reading its database" in await problems_of(node)
        assert not await problems_of(node)
        assert not deleted & marks_in(tmp_path)


async def test_the_blocks_of_a_running_transfer_are_reported(tmp_path, monkeypatch) -> None:
    async with node_in(tmp_path / "shop") as node:
        await add_and_delete(node)
        assert not await problems_of(node)
        deleted = marks_of(node.table("customers", Customer).pop("8"))
        with closing(replica(node.space()).snapshot()), monkeypatch.context() as patch:
            patch.setattr("gossamer.mesh.state.erasure.READERS_S", 0.0)
            assert "a transfer" in await problems_of(node)
            assert deleted & marks_in(tmp_path)
        assert not await problems_of(node)
        assert not deleted & marks_in(tmp_path)


async def test_a_rewrite_that_would_fill_the_volume_is_refused_and_writes_continue(tmp_path, monkeypatch) -> None:
    async with node_in(tmp_path / "shop") as node:
        await node.blobs.put(os.urandom(4 << 20))
        monkeypatch.setattr(SpaceBudget, "_volume", lambda budget: (16 << 20, 8 << 20))
        assert "of free space" in await problems_of(node)
        await add_and_delete(node)


def test_it_succeeds_as_soon_as_space_is_freed() -> None:
    with World(seed=1) as world:
        (shop,) = world.spawn(names=["shop"])
        for _ in range(3):  # a regular probe may happen to come in time
            with shop.failing_disk():
                with pytest.raises(StorageFault):
                    world.run_in(shop, shop.node.store("own").put("key", "value"))
                assert world.run_in(shop, problems_of(shop.node))
                world.run_for(100)
            assert not world.run_in(shop, problems_of(shop.node))


async def test_the_copy_from_a_repair_is_reported_and_kept(tmp_path) -> None:
    async with node_in(tmp_path / "shop") as node:
        copy = tmp_path / "shop/state.db.broken-1"
        copy.touch()
        assert copy.name in await problems_of(node)
        assert copy.exists()


async def test_writes_and_statements_continue_meanwhile(tmp_path) -> None:
    async with node_in(tmp_path / "shop") as node:
        deleted = await add_and_delete(node)
        table = node.table("customers", Customer)
        expected = dict(table)
        erasing = asyncio.create_task(problems_of(node))
        while not erasing.done():
            record = customer(1000 + len(expected))
            expected[table.add(record)] = record
            assert await node.space().sql("SELECT count(name) AS n FROM customers") == [{"n": len(expected)}]
            await node.space().flush()
        assert not await erasing
    assert not deleted & marks_in(tmp_path)
    async with node_in(tmp_path / "shop") as node:
        assert dict(node.table("customers", Customer)) == expected


@pytest.mark.posix
@pytest.mark.parametrize("is_copy", [False, True])
async def test_a_read_begins_again_if_erasures_empty_its_file(tmp_path, monkeypatch, caplog, is_copy):
    def erase_and_open(snapshot):
        if next(reads) < 2:
            assert not asyncio.run_coroutine_threadsafe(problems_of(node), loop).result()
        return opened(snapshot)

    opened = statement_run.opened
    reads = count()
    loop = asyncio.get_running_loop()
    select = "SELECT name FROM customers ORDER BY name"
    async with node_in(tmp_path / "shop") as node:
        await add_and_delete(node)
        expected = sorted(record.name for record in node.table("customers", Customer).values())
        await node.space().sql("SELECT count(*) FROM customers")
        await eventually(lambda: any((tmp_path / "shop/indexes").glob("*/mirror.db")))
        monkeypatch.setattr(statement_run, "opened", erase_and_open)
        if is_copy:
            await node.space().to_sqlite(tmp_path / "copy.db")
            with closing(sqlite3.connect(tmp_path / "copy.db")) as copy:
                assert [name for (name,) in copy.execute(select)] == expected
        else:
            assert [row["name"] for row in await node.space().sql(select)] == expected
    assert next(reads) > 1
    assert "damaged" not in caplog.text


async def test_deleted_blobs_store_entries_and_dropped_spaces_are_erased(tmp_path) -> None:
    photo, setting, draft = (customer(number).name for number in range(3))
    async with node_in(tmp_path / "a") as a, node_in(tmp_path / "b", bootstrap=a.addresses) as b:
        await asyncio.gather(a.wait_for_members(2), b.wait_for_members(2))
        ref = await a.blobs.put(photo.encode(), copies=1)
        await b.blobs.get(ref)  # one of the two has it only in its cache
        await a.store("own").put("setting", setting)
        a.space("drafts").map("texts")["first"] = draft
        await a.space("drafts").confirm("all", timeout=None)
        assert len(marks_in(tmp_path)) == 3
        await a.blobs.delete(ref)
        await a.store("own").delete("setting")
        await a.drop_space("drafts")
        result = await CompactionExtension.of(a).compact_all()
        assert not result.problems
        assert not marks_in(tmp_path)
