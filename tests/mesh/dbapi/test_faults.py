"""Connections continue through forks, kills, damage and a full disk, and the node's loop never waits for them."""

import inspect
import sqlite3
import subprocess
import sys
from contextlib import suppress
from itertools import count

import pytest

from tests.lan.test_kills import small_disk as small_disk
from tests.mesh.cli.nodes import until
from tests.mesh.dbapi.sites import Site, column, rows, settle, together
from tests.mesh.state.test_full_volume import fill
from tests.test_docs import environment

OWN_CODE = ("gossamer.mesh.dbapi", "gossamer.mesh.control.client.held_turn")
CONNECT = """
import os, sqlite3, sys
from gossamer import dbapi
from tests.mesh.dbapi.sites import ALONE, SECRET, TIMEOUT_S

db = dbapi.connect(sys.argv[1], node=ALONE, secret=SECRET, timeout=TIMEOUT_S)
db.executescript("CREATE TABLE total (n); INSERT INTO total VALUES (0)")
"""
FORKS = f"""{CONNECT}
def count():
    for _ in range(10):
        with db:
            db.execute("BEGIN")
            db.execute("UPDATE total SET n = ? + 1", db.execute("SELECT n FROM total").fetchone())

children = []
for is_open in (False, True, False):
    if is_open:
        db.execute("UPDATE total SET n = n + 1000")
    if not (pid := os.fork()):
        if is_open:
            try:
                db.commit()
                sys.exit("the child has committed the transaction of its parent")
            except sqlite3.ProgrammingError:
                db.rollback()
        count()
        sys.exit()
    children.append(pid)
    db.commit()
count()
print([os.waitpid(pid, 0)[1] for pid in children], db.execute("SELECT n FROM total").fetchall())
"""
HOST = f"""{CONNECT}
print(flush=True)
sys.stdin.readline()
db.execute("UPDATE total SET n = n + 1000")
print(flush=True)
sys.stdin.readline()
"""


@pytest.mark.posix
def test_forked_children_use_the_connection_of_their_parent(hall):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", FORKS, hall.folder]
    done = subprocess.run(command, env=environment(), capture_output=True, text=True, check=False)
    assert (done.stderr, done.stdout) == ("", "[0, 0, 0] [(1040,)]\n")


@pytest.mark.parametrize("holder", ["the host", "the client"])
def test_a_transaction_outlasts_a_killed_host_unless_it_was_its_own(hall, holder):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen([sys.executable, "-c", HOST, hall.folder], env=environment(), **pipes) as host:
        host.stdout.readline()
        with hall.running() as db:
            if holder == "the host":
                host.stdin.write(b"\n")
                host.stdout.readline()
            else:
                db.executescript("BEGIN; UPDATE total SET n = n + 1")
            host.kill()
            host.wait()
            assert column(hall.connect(), "SELECT n FROM total") == [0]
            db.execute("UPDATE total SET n = n + 10")
            db.commit()
            assert column(hall.connect(), "SELECT n FROM total") == [10 if holder == "the host" else 11]


def test_ctrl_c_at_any_call_leaves_whole_transactions_and_frees_the_turn(hall, db):
    db.executescript("CREATE TABLE a (n); CREATE TABLE b (n)")
    interrupted = hall.connect()

    def write():
        interrupted.execute("INSERT INTO a VALUES (1)")
        interrupted.execute("INSERT INTO b VALUES (1)")
        interrupted.commit()

    for calls in count():
        if not is_interrupted(write, calls):
            break
        if interrupted.in_transaction:
            with suppress(sqlite3.OperationalError):
                interrupted.execute("INSERT INTO a VALUES ('rolled back')")
        interrupted.rollback()
        db.execute("DELETE FROM a WHERE 0")
    assert calls > 50
    assert column(db, "SELECT n FROM a") == column(db, "SELECT n FROM b") != []


def is_interrupted(work, calls):
    """Raise ``KeyboardInterrupt`` at one of the calls to the code of connections and turns."""
    remaining = iter(range(calls))

    def trace(frame, event, _):
        is_plain = not frame.f_code.co_flags & (inspect.CO_GENERATOR | inspect.CO_COROUTINE)  # a close ignores errors
        if is_plain and frame.f_globals["__name__"].startswith(OWN_CODE) and next(remaining, None) is None:
            raise KeyboardInterrupt

    former = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    except KeyboardInterrupt:
        return True
    finally:
        sys.settrace(former)
    return False


@pytest.mark.parametrize("damage", ["header", "page", "truncated", "other database"])
def test_a_damaged_file_is_derived_again(hall, damage):
    hall.offline(f"CREATE TABLE t (n); INSERT INTO t VALUES {', '.join(f'({n})' for n in range(3000))}")
    path = hall.sql_file
    content = path.read_bytes()
    if damage == "other database":
        path.unlink()
        sqlite3.connect(path).execute("CREATE TABLE t (other)").connection.close()
    else:
        parts = {"header": b"x" * 100 + content[100:], "page": content[:-4096] + b"x" * 4096}
        path.write_bytes(parts.get(damage, content[: len(content) // 2]))
    with hall.running() as db:
        assert rows(db, "SELECT count(*), sum(n) FROM t") == [(3000, sum(range(3000)))]
        db.execute("INSERT INTO t VALUES (1)")


def test_replication_and_readers_continue_during_an_open_transaction(hall, van):
    with together(hall, van) as (db, other):
        db.execute("CREATE TABLE t (n)")
        settle(hall, van)
        db.executescript("BEGIN; INSERT INTO t VALUES ('open')")
        other.executescript("INSERT INTO t VALUES ('remote'); ALTER TABLE t ADD COLUMN added")
        van.client.confirm("all")
        assert hall.client.sql("SELECT n FROM t") == [{"n": "remote"}]
        assert rows(hall.connect(), "SELECT * FROM t") == []
        db.commit()
        assert rows(db, "SELECT * FROM t ORDER BY n") == [("open", None), ("remote", None)]


def test_the_log_of_the_file_stays_short(hall, db):
    db.executescript("CREATE TABLE t (n); INSERT INTO t VALUES (0)")
    for _ in range(60):
        db.execute("UPDATE t SET n = randomblob(250000)")
    assert hall.sql_file.with_name("sql.db-wal").stat().st_size < 60 * 250_000 / 2


def once_it_succeeds(db, statement):
    def attempt():
        with suppress(sqlite3.OperationalError):
            return db.execute(statement)

    until(attempt)


@pytest.mark.slow
def test_a_disk_that_another_program_has_filled_refuses_commits_but_not_reads(small_disk):
    with Site(small_disk / "shop").running() as db:
        db.executescript("CREATE TABLE t (n); INSERT INTO t VALUES ('before')")
        fill(small_disk)
        for _ in range(2):
            with pytest.raises(sqlite3.OperationalError, match=r"disk is (almost )?full"):
                db.execute("INSERT INTO t VALUES (randomblob(200000))")
            assert not db.in_transaction
            assert column(db, "SELECT n FROM t") == ["before"]
        (small_disk / "other").unlink()
        once_it_succeeds(db, "INSERT INTO t VALUES ('after')")
        assert column(db, "SELECT n FROM t") == ["before", "after"]


@pytest.mark.slow
@pytest.mark.parametrize("rows_each", [1, 500])
def test_a_program_that_has_filled_the_disk_can_restart_read_and_delete(small_disk, rows_each):
    site = Site(small_disk / "shop")
    insert = f"INSERT INTO t VALUES {', '.join([f'(randomblob({50_000 // rows_each}))'] * rows_each)}"
    stored = 0
    with site.running() as db:
        db.execute("CREATE TABLE t (n)")
        with pytest.raises(sqlite3.OperationalError, match="disk is"):
            while True:
                stored += db.execute(insert).rowcount
        assert column(db, "SELECT count(*) FROM t") == [stored]
    with site.running() as db:
        assert column(db, "SELECT count(*) FROM t") == [stored]
        db.execute("DELETE FROM t")
        assert column(db, "SELECT count(*) FROM t") == [0]
        once_it_succeeds(db, insert)
