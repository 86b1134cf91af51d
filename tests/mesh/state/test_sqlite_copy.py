"""``to_sqlite``: what SQLite, pandas and SQLAlchemy read from the copy, and what a failed copy leaves."""

import asyncio
import sqlite3
import threading
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime, time

import pytest

from gossamer import InvalidValue
from gossamer.mesh.state.disk import sqlite_copy
from tests import inside
from tests.lan.lan import NEVER_S
from tests.mesh.cli.fake_node import eventually
from tests.mesh.state.test_large_tables import Sale, sales_in, some_sales
from tests.mesh.state.test_sql import THING, Thing, lone_node


def rows_in(path, statement):
    with closing(sqlite3.connect(path)) as copy:
        copy.row_factory = sqlite3.Row
        return [*map(dict, copy.execute(statement))]


@pytest.fixture
def copy(tmp_path):
    with lone_node(sql_timeout_s=1e-6) as node:
        node.table("things", Thing, index="day")["x"] = Thing()
        for key in ('a"b', "ix_things_day"):
            node.table(key, Sale)
        node.space().to_sqlite(str(tmp_path / "copy.db"))
    return tmp_path / "copy.db"


def test_the_copy_has_the_tables_values_and_indexes_that_sql_sees(copy):
    assert repr(rows_in(copy, "SELECT * FROM things")) == repr([THING])
    tables = rows_in(copy, "SELECT name FROM sqlite_master WHERE type = 'table'")
    assert {table["name"] for table in tables} == {"things", 'a"b', "ix_things_day"}
    assert "USING INDEX" in str(rows_in(copy, "EXPLAIN QUERY PLAN SELECT * FROM things WHERE day = ''"))


def test_pandas_and_sqlalchemy_read_the_copy(copy):
    pandas = pytest.importorskip("pandas")
    sqlalchemy = pytest.importorskip("sqlalchemy")
    with closing(sqlite3.connect(copy)) as connection:
        assert pandas.read_sql("SELECT * FROM things", connection).to_dict("records") == [THING]
    with sqlalchemy.create_engine(f"sqlite:///{copy}", poolclass=sqlalchemy.NullPool).connect() as connection:
        things = sqlalchemy.Table("things", sqlalchemy.MetaData(), autoload_with=connection)
        assert things.primary_key.columns.keys() == ["_id"]
        assert connection.execute(things.select()).mappings().all() == [THING]
        assert list(pandas.read_sql("things", connection, parse_dates=["at"])["at"]) == [Thing().at]


async def test_a_refused_copy_changes_no_file(tmp_path):
    async with lone_node() as node:
        await node.space().to_sqlite(tmp_path / "empty.db")
        node.table("sales", Sale, strict=True)
        with pytest.raises(FileExistsError, match=r"empty\.db"):
            await node.space().to_sqlite(tmp_path / "empty.db")
        with pytest.raises(FileNotFoundError, match=r"copy\.db'"):
            await node.space().to_sqlite(tmp_path / "absent" / "copy.db")
    assert [path.name for path in tmp_path.iterdir()] == ["empty.db"]
    assert rows_in(tmp_path / "empty.db", "SELECT * FROM sqlite_master") == []


async def test_a_copy_has_null_for_a_field_that_does_not_fit(tmp_path, caplog):
    async with lone_node() as node:
        node.table("sales", Sale, strict=True)["x"] = Sale("a", 1)
        node.map("sales").map("x")["cents"] = "many"
        await node.space().to_sqlite(tmp_path / "copy.db")
    assert len(rows_in(tmp_path / "copy.db", "SELECT * FROM sales WHERE till = 'a' AND cents IS NULL")) == 1
    assert caplog.text.count("1 in 'sales'") == 1


@pytest.mark.parametrize("event", ["write", "cancel", "other file"])
async def test_a_copy_is_one_whole_snapshot_or_absent(tmp_path, small_blocks, monkeypatch, event):
    has_begun, may_continue = threading.Event(), threading.Event()
    read_table = sqlite_copy.read_table

    def pausing(*arguments):
        yield from read_table(*arguments)
        has_begun.set()
        may_continue.wait(NEVER_S)

    monkeypatch.setattr(sqlite_copy, "read_table", pausing)
    path = tmp_path / "copy.db"
    async with lone_node(tmp_path / "data") as node:
        node.table("first", Sale)
        sales = sales_in(node.space())
        sales.update(some_sales(range(150)))
        copying = asyncio.create_task(node.space().to_sqlite(path))
        await eventually(has_begun.is_set)
        assert not path.exists()
        if event == "cancel":
            copying.cancel()
        elif event == "other file":
            path.write_bytes(b"mine")
        del sales["s0"]
        assert await node.sql("SELECT count(*) AS n FROM sales") == [{"n": 149}]
        may_continue.set()
        await eventually(lambda: copying.done() and not inside.running_statements(node.space()))
    assert not list(tmp_path.glob(".copy*"))
    if event == "write":
        copied = {row.pop("_id"): Sale(**row) for row in rows_in(path, "SELECT * FROM sales")}
        assert copied == some_sales(range(150))
    elif event == "cancel":
        assert not path.exists()
    else:
        assert isinstance(copying.exception(), FileExistsError) and path.read_bytes() == b"mine"


def test_a_simulated_node_writes_a_copy(world, tmp_path):
    async def copy_and_read(node):
        node.table("things", Thing)["x"] = Thing()
        await node.space().to_sqlite(tmp_path / "copy.db")
        return rows_in(tmp_path / "copy.db", "SELECT * FROM things")

    (host,) = world.spawn(1)
    assert world.run_in(host, copy_and_read(host.node)) == [THING]


@dataclass
class Visit:
    at: datetime | None
    clock: time
    whole: datetime
    text: str


@pytest.mark.parametrize("zone", [None, UTC])
def test_the_times_of_a_column_have_one_form_that_pandas_reads(tmp_path, zone):
    moments = [datetime(2027, 1, 4, 9, 30, 0, fraction, zone) for fraction in (0, 250)]
    statement = "SELECT at, clock, whole, text FROM visits ORDER BY _id"
    with lone_node() as node:
        visits = node.table("visits", Visit)
        for at in moments:
            visits.add(Visit(at, at.timetz(), moments[0], str(at)))
        visits.add(Visit(None, time(tzinfo=zone), moments[0], ""))
        node.space().to_sqlite(tmp_path / "copy.db")
        assert [row["at"] for row in node.sql(statement)] == [*map(str, moments), None]
    *rows, last = rows_in(tmp_path / "copy.db", statement)
    assert last["at"] is None
    for row, at in zip(rows, moments, strict=True):
        padded = at.isoformat(" ", "microseconds")
        assert row == {"at": padded, "clock": padded.split()[1], "whole": str(moments[0]), "text": str(at)}
    pandas = pytest.importorskip("pandas")
    with closing(sqlite3.connect(tmp_path / "copy.db")) as connection:
        assert list(pandas.read_sql(statement, connection, parse_dates=["at"])["at"].dropna()) == moments


def test_a_copy_has_each_stored_table_or_raises(tmp_path):
    with lone_node(tmp_path / "data") as node:
        node.table("sales", Sale).update(some_sales(range(3)))
        node.table("things", Thing).defaults({"x": Thing()})
        node.table("Sales", Sale)  # a mistake, which must not prevent later copies
        node.map("settings").map("tax")["rate"] = 19
        with pytest.raises(InvalidValue, match="differs from another only in case"):
            node.space().to_sqlite(tmp_path / "copy.db")
    with lone_node(tmp_path / "data") as node:
        node.space().to_sqlite(tmp_path / "copy.db")
    tables = rows_in(tmp_path / "copy.db", "SELECT name FROM sqlite_master WHERE type = 'table'")
    assert {table["name"] for table in tables} == {"sales", "things"}
    assert rows_in(tmp_path / "copy.db", "SELECT * FROM things") == [THING]
    assert len(rows_in(tmp_path / "copy.db", "SELECT * FROM sales")) == 3
