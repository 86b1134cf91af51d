"""What a client can ask besides records: ``sync_status``, ``confirm`` and ``to_sqlite``, and its table's operators."""

import asyncio
import operator
import sqlite3
import subprocess
import sys
from contextlib import closing
from dataclasses import dataclass

import pytest

from gossamer import Client, InvalidValue, Node, NotConfirmed, SyncStatus, UsageError
from gossamer.mesh.state.disk.sqlite_copy import CopyFile
from tests import inside
from tests.mesh.cli.fake_node import eventually

SECRET = "s" * 32
LOCAL = {"listen": "127.0.0.1:0", "discovery": False}


@dataclass
class Sale:
    item: str
    cents: int = 0


def member(name, *others, **options):
    return Node(name, secret=SECRET, bootstrap=[it.addresses[0] for it in others], **LOCAL, **options)


def rows_in(path, statement):
    with closing(sqlite3.connect(path)) as copy:
        return copy.execute(statement).fetchall()


async def until_status(client, expected):
    while await client.sync_status() != expected:  # noqa: ASYNC110 - it has no event
        await asyncio.sleep(0.02)


async def test_the_status_follows_an_outage_and_confirm_agrees(tmp_path):
    async with member("van") as van, Client(van.addresses, secret=SECRET) as client:
        assert await client.sync_status() == SyncStatus((), pending=False, rejected=0)
        await client.table("sales", Sale).put("a", Sale("tea"))
        assert await client.sync_status() == SyncStatus((), pending=True, rejected=0)
        assert not (await client.sync_status(space="unknown")).pending
        with pytest.raises(NotConfirmed):
            await client.confirm("one", 0.05)
        with pytest.raises(ValueError, match="one, quorum, all"):
            await client.confirm("most")
        async with member("hall", van, data=tmp_path) as hall:
            # The node learns it by itself, so the first question gets the right answer.
            await eventually(lambda: inside.knows_of_a_copy_elsewhere(van))
            assert await client.sync_status() == SyncStatus(("hall",), pending=False, rejected=0)
            await client.table("sales", Sale, space="shop").put("b", Sale("milk"))
            await client.confirm("all", None, space="shop")
            assert not (await client.sync_status(space="shop")).pending
            assert hall.space("shop").table("sales", Sale)["b"] == Sale("milk")
        await client.table("sales", Sale).put("c", Sale("rum"))
        await until_status(client, SyncStatus((), pending=True, rejected=0))


async def test_confirm_covers_a_write_that_went_to_an_earlier_member(tmp_path):
    async with (
        member("ann", data=tmp_path / "ann") as ann,
        member("ben", ann, data=tmp_path / "ben") as ben,
        Client(ann.addresses, secret=SECRET) as client,
    ):
        await client.table("sales", Sale).put("a", Sale("tea"))
        await client.confirm("one", None)
        await eventually(lambda: len(client.members()) == 2)
        await ann.stop()
        await client.confirm("one", None)
        assert ben.table("sales", Sale)["a"] == Sale("tea")
        with pytest.raises(NotConfirmed):
            await client.confirm("one", 0.05, disks=2)  # both disks are on one machine


async def test_a_copy_has_all_tables_of_one_snapshot_or_raises(tmp_path, caplog, monkeypatch):
    count = 3000
    async with member("shop") as node, Client(node.addresses, secret=SECRET) as client:
        sales = node.table("sales", Sale, index="cents")
        sales.update({f"{number:04}": Sale("x" * 2000, number) for number in range(count)})
        node.map("sales").map("0001").update({"cents": "many", "item": 1})
        node.table("zones", Sale)["a"] = Sale("tea")
        client.table("empty", Sale)
        insert = CopyFile.insert
        loop = asyncio.get_running_loop()

        def insert_and_write(*arguments):
            loop.call_soon_threadsafe(zones.clear)
            insert(*arguments)

        zones = node.table("zones", Sale)
        monkeypatch.setattr(CopyFile, "insert", insert_and_write)
        path = tmp_path / "copy.db"
        await client.to_sqlite(path)
        assert rows_in(path, "SELECT count(*), count(cents) FROM sales") == [(count, count - 1)]
        assert rows_in(path, "SELECT * FROM zones") == [("a", "tea", 0)] and not zones
        assert rows_in(path, "SELECT * FROM empty") == []
        assert rows_in(path, "SELECT 1 FROM sqlite_master WHERE name = 'ix_sales_cents'")
        assert caplog.text.count("NULL for missing or invalid values: 2 in 'sales'.") == 1
        with pytest.raises(FileExistsError):
            await client.to_sqlite(path)
        async with member("hub", node) as hub, Client(hub.addresses, secret=SECRET) as other:
            await node.space().confirm("one", None)
            for copier in (other, hub.space()):
                with pytest.raises(InvalidValue, match="would lack 'sales'"):
                    await copier.to_sqlite(tmp_path / "partial.db")
            other.table("sales", Sale)
            await other.to_sqlite(tmp_path / "whole.db")
    assert caplog.text.count("2 in 'sales'.") == 2
    assert sorted(it.name for it in tmp_path.iterdir()) == ["copy.db", "whole.db"]


def test_a_blocking_client_has_the_same_calls(tmp_path):
    with Client(data=tmp_path / "data", node=LOCAL) as client:
        client.table("sales", Sale, space="shop")["a"] = Sale("tea", 2)
    with Client(data=tmp_path / "data", node=LOCAL) as client:
        assert client.sync_status(space="shop") == SyncStatus((), pending=True, rejected=0)
        with pytest.raises(NotConfirmed):
            client.confirm("one", 0, space="shop")
        with client.transaction(), pytest.raises(UsageError, match="after the block"):
            client.confirm()
        client.to_sqlite(tmp_path / "copy.db", space="shop")
    assert rows_in(tmp_path / "copy.db", "SELECT * FROM sales") == [("a", "tea", 2)]


KILLED = """
import dataclasses, os, sys
from gossamer import Client, Node
Old = dataclasses.make_dataclass("Old", [("item", str)])
New = dataclasses.make_dataclass("New", [("item", str), ("cents", int)])
options = {"listen": "127.0.0.1:0", "discovery": False}
with Node(data="data", **options) if sys.argv[1] == "node" else Client(data="data", node=options) as app:
    if sys.argv[2] == "old":
        for key in ("strict", "lenient"):
            app.table(key, Old)["old"] = Old("tea")
    else:
        app.table("strict", New)["new"] = New("rum", 2)
        app.table("lenient", New, strict=False)["new"] = New("rum", 2)
    if sys.argv[1] == "node":
        app.space().flush()
    os._exit(0)
"""


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["node", "client"])
def test_commands_know_the_columns_and_the_strictness_of_a_killed_app(tmp_path, kind):
    def sql(table, *options):
        command = [sys.executable, "-m", "gossamer", "sql", f"SELECT sum(cents) AS n FROM {table}", "--json"]
        return subprocess.run([*command, "--data", "./data", *options], cwd=tmp_path, capture_output=True, text=True)

    def check():
        refused = sql("strict")
        assert refused.returncode == 1 and "--no-strict" in refused.stderr and "strict=False" not in refused.stderr
        for done in (sql("strict", "--no-strict"), sql("lenient")):
            assert "".join(done.stdout.split()) == '[{"n":2}]' and "1 of the records" in done.stderr, done.stderr

    for version in ("old", "new"):
        subprocess.run([sys.executable, "-c", KILLED, kind, version], cwd=tmp_path, check=True)
    check()
    with Client(data=tmp_path / "data", node=LOCAL):
        check()


async def test_an_async_table_refuses_operators_and_names_the_call():
    table = Client("127.0.0.1:1", secret=SECRET).table("sales", Sale)
    uses = [bool, len, list, lambda it: "a" in it, lambda it: it["a"], lambda it: it == {}, lambda it: it != {}]
    for use in (*uses, lambda it: operator.setitem(it, "a", Sale("tea")), lambda it: operator.delitem(it, "a")):
        with pytest.raises(TypeError, match=r"use `await table\."):
            use(table)


def test_a_blocking_table_answers_as_that_of_a_node():
    def outcomes(app, key):
        table, other = app.table(key, Sale), app.table(f"{key}2", Sale)
        uses = [bool, len, hash, lambda it: it == other, lambda it: it == {}, lambda it: it.update({"a": Sale("tea")})]
        uses += [bool, len, list, lambda it: it == other, other.update, lambda it: it == other]
        for id in (5, None, "\ud800", "x" * 600, "absent"):
            methods = ("get", "__contains__", "__getitem__", "__delitem__", "pop", "changed", "undelete")
            uses += [operator.methodcaller(name, id) for name in methods]
        for use in uses:
            try:
                yield use(table)
            except (KeyError, TypeError) as error:
                yield type(error)

    with member("shop") as node, Client(node.addresses, secret=SECRET) as client:
        assert [*outcomes(client, "a")] == [*outcomes(node, "b")]
