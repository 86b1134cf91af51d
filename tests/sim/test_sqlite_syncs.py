"""A power cut loses the commits that SQLite's documentation says it can lose, and no others."""

import sqlite3
import time
from contextlib import closing

import pytest

from gossamer.sim import World
from tests.sim.test_host_disks import on

pytestmark = pytest.mark.usefixtures("in_empty_folder")

ALL = set(range(5))


@pytest.fixture
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def commit(db, count=4):
    for _ in range(count):
        with db:
            db.execute("INSERT INTO job VALUES (zeroblob(3000))")


def count_jobs():
    with closing(sqlite3.connect("jobs.db")) as db:
        try:
            is_whole = db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            return db.execute("SELECT count(*) FROM job").fetchone()[0] if is_whole else "corrupt"
        except sqlite3.DatabaseError:
            return "corrupt"


def jobs_after_power_cuts(journal, level, work=commit, *, seeds=30, before_cut=lambda world, host: None):
    def main():
        with closing(sqlite3.connect("jobs.db")) as db:
            db.executescript(f"PRAGMA journal_mode = {journal}; CREATE TABLE job (data)")
        connections.append(db := sqlite3.connect("jobs.db"))
        db.execute(f"PRAGMA synchronous = {level}")
        work(db)

    found = set()
    for seed in range(seeds):
        connections = []
        with World(seed) as world:
            host = world.host("a")
            on(world, host, main)
            before_cut(world, host)
            host.crash().remove()
            found.add(on(world, host, count_jobs))
    return found


@pytest.mark.parametrize(("journal", "level"), [("WAL", "FULL"), ("DELETE", "NORMAL"), ("DELETE", "EXTRA")])
def test_synced_commits_survive(journal, level):
    assert jobs_after_power_cuts(journal, level, seeds=6) == {4}


@pytest.mark.parametrize("level", ["NORMAL", "OFF"])
def test_a_log_loses_its_last_commits(level):
    assert jobs_after_power_cuts("WAL", level, seeds=50) == ALL


def test_without_any_sync_a_database_may_be_corrupt():
    assert jobs_after_power_cuts("DELETE", "OFF") >= {0, 4, "corrupt"}


def test_a_script_may_switch_syncs_off_for_its_own_commits():
    def work(db):
        db.executescript("PRAGMA synchronous = 0; INSERT INTO job VALUES (1)")

    assert jobs_after_power_cuts("WAL", "FULL", work, seeds=12) == {0, 1}


STORES = {
    "a checkpoint": lambda db: db.execute("PRAGMA wal_checkpoint"),
    "a minute": lambda db: time.sleep(61),
    "a synced commit": lambda db: db.executescript("PRAGMA synchronous = 2; PRAGMA user_version = 1").execute(
        "PRAGMA synchronous = 1"
    ),
}


@pytest.mark.parametrize("store", STORES)
def test_only_the_commits_after_a_sync_are_lost(store):
    def work(db):
        commit(db, 3)
        STORES[store](db)
        commit(db, 1)

    assert jobs_after_power_cuts("WAL", "NORMAL", work, seeds=12) == {3, 4}


def test_a_kill_loses_no_commit_and_stores_none():
    def kill_and_look(world, host):
        host.kill().remove()
        on(world, host, lambda: readers.append(sqlite3.connect("jobs.db")))
        assert on(world, host, count_jobs) == 4

    def work(db):
        commit(db, 3)
        db.execute("PRAGMA wal_checkpoint")
        commit(db, 1)

    readers = []
    assert jobs_after_power_cuts("WAL", "NORMAL", work, seeds=12, before_cut=kill_and_look) == {3, 4}


def test_closing_the_last_connection_stores_the_log():
    assert jobs_after_power_cuts("WAL", "NORMAL", lambda db: (commit(db), db.close()), seeds=6) == {4}


def test_the_app_reads_its_own_setting():
    def levels():
        with closing(sqlite3.connect("jobs.db")) as db:
            first = db.execute("PRAGMA synchronous").fetchone()
            db.execute("PRAGMA synchronous = NORMAL")
            return first, db.execute("PRAGMA synchronous").fetchone()

    with World() as world:
        assert on(world, world.host("a"), levels) == ((2,), (1,))
