"""What a process holds of the real machine ends with it: buffers, locks, transactions, log handlers, its zone."""

import asyncio
import json
import logging
import sqlite3
import sys
import time
from contextlib import closing
from datetime import datetime

import pytest

from gossamer.sim import World

pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")


def lock(file):
    if sys.platform == "win32":
        import msvcrt

        msvcrt.locking(file.fileno(), msvcrt.LK_LOCK, 1)
    else:
        import fcntl

        fcntl.flock(file, fcntl.LOCK_EX)


def test_a_killed_process_loses_its_buffer_and_its_lock_and_an_exit_flushes(tmp_path):
    path, files = tmp_path / "state", []

    async def main():
        files.append(file := path.open("a"))
        lock(file)
        file.write(f"start {len(files)}")
        try:
            await asyncio.sleep(5)
        except GeneratorExit:
            path.write_text("from a process that has ended")

    with World(share=[path]) as world:
        first = world.host("first", main)
        world.run_for(1)
        second = world.host("second", main)
        world.run_for(2)
        first.kill()
        world.run_until(lambda: second.exit_code == 0)
        assert world.now >= 8
    assert path.read_text() == "start 2"


@pytest.mark.parametrize("pragma", ["journal_mode = wal", "journal_mode = delete", "busy_timeout = 9000"])
def test_sqlite_waits_for_other_writers_and_rolls_back_at_a_kill(tmp_path, pragma):
    def write(name):
        with closing(sqlite3.connect(tmp_path / "db")) as database, database:
            database.execute(f"pragma {pragma}")
            database.execute("create table if not exists seen (name)")
            database.execute("insert into seen values (?)", [name])
            time.sleep(1)

    async def main():
        await asyncio.gather(*(asyncio.to_thread(write, name) for name in "abc"))

    with World() as world:
        host = world.host("a", main)
        world.run_for(0.5)
        host.kill().remove()
        world.run_until(lambda: host.exit_code == 0)
        with closing(sqlite3.connect(host.path(tmp_path / "db"))) as database:
            assert sorted(database.execute("select name from seen")) == [("a",), ("b",), ("c",)]


def test_log_handlers_belong_to_one_process_and_write_what_it_logs(tmp_path):
    log = logging.getLogger("hosted")

    def main():
        log.addHandler(logging.FileHandler(tmp_path / "log"))
        log.warning(json.dumps("started"))
        time.sleep(5)

    with World() as world:
        host = world.host("a", main)
        host.crash("kept").remove()
        assert [*map(json.loads, host.path(tmp_path / "log").read_text().splitlines())] == ["started"] * 2
    assert not log.handlers


@pytest.mark.posix
def test_each_host_has_its_own_time_zone():
    async def hour():
        return datetime.now().hour

    zone = time.tzname
    with World() as world:
        hosts = [world.host(name, environ={"TZ": name}) for name in ("EAST-3", "WEST+5")]
        assert [world.run_in(host, hour()) for host in hosts] == [3, 19]
    assert time.tzname == zone
