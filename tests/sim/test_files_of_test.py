"""What the test has opened, such as by importing its app, lets no machine change a real file."""

import csv
import gc
import logging
import os
import sqlite3
import sys
from contextlib import ExitStack, closing
from functools import partial
from importlib import import_module
from unittest import mock

import pytest

from gossamer.sim import NotSimulated, World
from tests.sim.test_host_disks import on
from tests.sim.test_private_files import KINDS, machine

pytestmark = [pytest.mark.posix, pytest.mark.filterwarnings("ignore::ResourceWarning")]


@pytest.fixture
def db(tmp_path):
    with closing(sqlite3.connect(tmp_path / "db", check_same_thread=False)) as connection:
        connection.executescript("PRAGMA synchronous = OFF; CREATE TABLE t AS SELECT x'00' AS v")
        yield connection


WRITES = {
    "execute": lambda db: db.execute("INSERT INTO t VALUES (?)", [1]),
    "cursor": lambda db: db.cursor().execute("WITH n AS (SELECT 1) DELETE FROM t"),
    "many": lambda db: db.executemany("INSERT INTO t VALUES (?)", iter([[1], [2]])),
    "script": lambda db: db.executescript("DROP TABLE t"),
    "pragma": lambda db: db.execute("PRAGMA user_version = 3"),
    "journal": lambda db: db.execute("PRAGMA journal_mode = WAL"),
    "backup": lambda db: sqlite3.connect(":memory:").backup(db),
    "blob": lambda db: db.blobopen("t", "v", 1).write(b"x"),
}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("write", WRITES)
def test_a_connection_of_the_test_reads_and_refuses_to_write(tmp_path, db, write, kind):
    before = (tmp_path / "db").read_bytes()
    rows = []

    def program():
        rows.extend(db.execute("SELECT v FROM t"))
        db.execute("PRAGMA journal_mode").fetchall()
        rows.append("no refusal so far")
        with db:
            WRITES[write](db)

    with pytest.raises(NotSimulated, match=r"share=\[Path"), World(seed=0) as world:
        on(world, machine(world, kind), program)
    assert rows == [(b"\0",), "no refusal so far"]
    assert (tmp_path / "db").read_bytes() == before


def test_worlds_search_the_heap_only_for_a_new_file_object(tmp_path, db):
    with mock.patch("gc.get_objects", wraps=gc.get_objects) as search:
        for openings in (1, 2):  # the second has the same descriptor and path
            with (tmp_path / "log").open("w") as log:
                for _ in range(3):
                    with pytest.raises(NotSimulated), World(seed=0) as world:
                        on(world, world.host("a"), log.write, "text")
            assert search.call_count == openings
    assert (tmp_path / "log").read_text() == ""


def test_a_connection_of_the_test_writes_to_a_shared_file(tmp_path, db):
    with World(seed=0, share=[tmp_path / "db"]) as world:
        on(world, world.host("a"), WRITES["many"], db)
    assert db.execute("SELECT count(*) FROM t").fetchone() == (3,)


@pytest.mark.parametrize(
    "name", ["file:app?mode=memory&cache=shared", "file::memory:?cache=shared", "file:/app?vfs=memdb"]
)
def test_a_shared_database_in_memory_belongs_to_one_process(name):
    kept = []

    def add_row():
        kept.append(db := sqlite3.connect(name, uri=True, isolation_level=None))
        db.executescript("CREATE TABLE IF NOT EXISTS t(v); INSERT INTO t VALUES (1)")
        return db.execute("SELECT count(*) FROM t").fetchone()[0]

    for _ in range(2):
        with World(seed=0) as world:
            a = world.host("a")
            assert [on(world, host, add_row) for host in (a, a, world.host("b"))] == [1, 2, 1]
            a.crash()
            a.restart()
            assert on(world, a, add_row) == 1


# Each takes the test's file, and returns what the machine calls.
FILE_WRITES = {
    "text": ("a", lambda file: lambda: file.write("new")),
    "print": ("a", lambda file: lambda: print("new", file=file)),
    "lines": ("ab", lambda file: lambda: file.writelines([b"new"])),
    "csv": ("a", lambda file: partial(csv.writer(file).writerow, ["new"])),
    "random access": ("r+b", lambda file: lambda: file.write(b"new")),
    "truncate": ("r+", lambda file: lambda: file.truncate(1)),
    "raw": ("ab", lambda file: lambda: file.raw.write(b"new")),
    "descriptor": ("ab", lambda file: partial(os.write, file.fileno(), b"new")),
}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("is_opened_late", [False, True])
@pytest.mark.parametrize("name", FILE_WRITES)
def test_a_file_object_of_the_test_changes_only_a_shared_file(tmp_path, name, is_opened_late, kind):
    path = tmp_path / "out"
    path.write_text("old")
    mode, prepare = FILE_WRITES[name]

    def run(share):
        with ExitStack() as files:
            write = None if is_opened_late else prepare(files.enter_context(path.open(mode)))
            with World(seed=0, share=share) as world:
                node = machine(world, kind)
                world.run_for(1)
                on(world, node, write or prepare(files.enter_context(path.open(mode))))

    with pytest.raises(NotSimulated, match=r"real file .*/out.*share=\[Path"):
        run([])
    assert path.read_text() == "old"
    run([path])
    assert path.read_text() != "old"


def test_the_test_keeps_writing_to_its_own_file(tmp_path):
    async def write():
        print("meanwhile", file=file, flush=True)

    with (tmp_path / "out").open("w") as file:
        print("before", file=file)
        with World(seed=0) as world:
            world.run(write())
        print("after", file=file)
    assert (tmp_path / "out").read_text() == "before\nmeanwhile\nafter\n"


APP = """
import logging.handlers, pathlib
log = logging.getLogger("logged_shop")
log.addHandler(logging.handlers.RotatingFileHandler(pathlib.Path(__file__).with_name("shop.log")))
def main():
    log.warning("hello")
"""


@pytest.fixture
def shop(tmp_path, monkeypatch):
    (tmp_path / "logged_shop.py").write_text(APP)
    monkeypatch.syspath_prepend(tmp_path)
    module = import_module("logged_shop")
    yield module
    del sys.modules["logged_shop"]
    module.log.handlers.pop().close()


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("is_loaded_anew", [False, True])
def test_a_log_handler_of_the_test_writes_each_line_once_to_the_hosts_file(
    tmp_path, shop, caplog, is_loaded_anew, is_shared
):
    log = tmp_path / "shop.log"
    with World(seed=0, share=[log] if is_shared else []) as world:
        host = world.host("a", shop.main if is_loaded_anew else lambda: shop.log.warning("hello"))
        world.run_for(1)
        assert host.path(log).read_text() == "hello\n"
    shop.log.warning("of the test")
    assert log.read_text() == "hello\n" * is_shared + "of the test\n"
    assert caplog.messages == ["hello", "of the test"]


def test_the_log_file_of_pytest_gets_the_lines_of_a_host(tmp_path, request):
    handler = request.config.pluginmanager.get_plugin("logging-plugin").log_file_handler
    with closing(type(handler)(tmp_path / "pytest.log")) as own:
        logging.root.addHandler(own)
        try:
            with World(seed=0) as world:
                on(world, world.host("a"), logging.getLogger("shop").warning, "hello")
        finally:
            logging.root.removeHandler(own)
    assert (tmp_path / "pytest.log").read_text() == "[a] hello\n"
