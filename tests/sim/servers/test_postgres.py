"""PostgreSQL follows virtual time and faults, with each driver."""

import asyncio
import io
import os
import random
import select
import signal
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import pytest

from gossamer.sim import NodeFailed, Postgres, World
from gossamer.sim.servers.lockstep import Lockstep
from tests.sim.servers.support import DSN, require_servers

require_servers()
asyncpg, psycopg, psycopg2 = map(pytest.importorskip, ("asyncpg", "psycopg", "psycopg2"))
pytestmark = pytest.mark.slow
each_driver = pytest.mark.parametrize("driver", [psycopg, psycopg2], ids=["psycopg", "psycopg2"])


@pytest.fixture
def postgres():
    return Postgres(setup="CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2)")


@pytest.fixture
def world(postgres):
    with World(1) as world:
        world.host("db", postgres)
        world.start_hosts()
        yield world
    assert [warning for warning in world.warnings if "not simulated" in warning] == []


def run(world, main):
    host = world.host("app", main)
    world.run_until(lambda: host.exit_code == 0, within=200_000)


def connect(driver, **options):
    connection = driver.connect(DSN, **options)
    connection.autocommit = True
    return connection


def ask(connection, sql, *values):
    cursor = connection.cursor()
    cursor.execute(sql, values or None)
    return cursor.fetchone()[0] if cursor.description else None


@contextmanager
def taking(seconds):
    began = time.monotonic()
    yield
    assert time.monotonic() - began == pytest.approx(seconds, abs=0.05)


@each_driver
def test_clock_and_timeouts_are_virtual(world, driver):
    def main():
        db = connect(driver)
        time.sleep(86_400)
        assert ask(db, "SELECT now()").timestamp() == pytest.approx(time.time(), abs=0.05)
        with taking(70):
            ask(db, "SELECT pg_sleep(70)")
        ask(db, "SET statement_timeout = '3s'")
        with taking(3), pytest.raises(driver.errors.QueryCanceled):
            ask(db, "SELECT pg_sleep(70)")
        ask(db, "SET idle_in_transaction_session_timeout = '9s'; BEGIN; LOCK t")
        with taking(9):
            ask(connect(driver), "SELECT count(*) FROM t")

    run(world, main)


def test_a_deadlock_ends_the_first_waiter_after_a_second(world):
    async def update(first, second, pause_s):
        db = await asyncpg.connect(DSN)
        async with db.transaction():
            await db.execute("SELECT FROM t WHERE id = $1 FOR UPDATE", first)
            await asyncio.sleep(pause_s)
            await db.execute("SELECT FROM t WHERE id = $1 FOR UPDATE", second)

    async def main():
        with taking(2):
            one, other = await asyncio.gather(update(1, 2, 1), update(2, 1, 1.2), return_exceptions=True)
        assert (type(one), other) == (asyncpg.DeadlockDetectedError, None)

    run(world, main)


def test_notify_reaches_each_driver(world, postgres):
    heard = []

    async def with_asyncpg():
        db = await asyncpg.connect(DSN)
        await db.add_listener("news", lambda *args: heard.append(args[-1]))
        await asyncio.sleep(10)

    async def with_psycopg():
        db = await psycopg.AsyncConnection.connect(DSN, autocommit=True)
        await db.execute("LISTEN news")
        async for notice in db.notifies():
            heard.append(notice.payload)

    def with_psycopg2():
        db = connect(psycopg2)
        ask(db, "LISTEN news")
        select.select([db], [], [])
        db.poll()
        heard.append(db.notifies[0].payload)

    for main in (with_asyncpg, with_psycopg, with_psycopg2):
        world.host(main.__name__, main)
    world.run_for(2)
    postgres.query("NOTIFY news, 'hello'")
    world.run_for(0.1)
    assert heard == ["hello"] * 3


@each_driver
def test_values_larger_than_all_buffers(world, driver):
    text = random.Random(1).randbytes(10 << 20).hex()
    answers = []
    run(world, lambda: answers.append(ask(connect(driver), "SELECT reverse(%s)", text) == text[::-1]))
    assert answers == [True]


def test_copy_and_pipelines(world, postgres):
    def main():
        connect(psycopg2).cursor().copy_from(io.StringIO("\n".join(map(str, range(3, 50_000)))), "t")
        with psycopg.connect(DSN) as db:
            with db.cursor().copy("COPY t FROM STDIN") as copy:
                for number in range(50_000, 99_000):
                    copy.write_row([number])
            db.cursor().executemany("INSERT INTO t VALUES (%s)", [[number] for number in range(99_000, 100_000)])

    run(world, main)
    assert postgres.query("SELECT sum(id) FROM t") == [(sum(range(100_000)),)]


@each_driver
def test_cancel_from_another_thread(world, driver):
    def main():
        db = connect(driver)
        threading.Timer(2, db.cancel).start()
        with taking(2), pytest.raises(driver.errors.QueryCanceled):
            ask(db, "SELECT pg_sleep(70)")

    run(world, main)


def test_a_timeout_of_asyncio_cancels_the_statement(world):
    async def main():
        for db in await asyncpg.connect(DSN), await psycopg.AsyncConnection.connect(DSN, autocommit=True):
            with taking(2):
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(db.execute("SELECT pg_sleep(70)"), 2)
                await db.execute("SELECT 1")

    run(world, main)


@each_driver
def test_threads_share_a_connection(world, driver):
    def main():
        db = connect(driver)
        with ThreadPoolExecutor(4) as pool:
            assert list(pool.map(lambda number: ask(db, "SELECT %s", number), range(20))) == list(range(20))

    run(world, main)


@each_driver
def test_a_signal_handler_ends_a_program_that_only_queries(world, driver):
    def main():
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
        db = connect(driver)
        while True:
            ask(db, "SELECT pg_sleep(1)")

    host = world.host("app", main)
    world.run_for(2.5)
    host.stop()
    assert host.exit_code == 7


@each_driver
def test_errors_and_options_of_connections(world, driver):
    def main():
        # psycopg 3.2.3 also reports a real refusal as a closed connection, unless it arrives at once.
        refusal = "refused|closed the connection" if driver.__version__.startswith("3.2.") else "refused"
        with pytest.raises(driver.OperationalError, match=refusal):
            connect(driver, port=1)
        with pytest.raises(driver.OperationalError, match="nowhere"):
            connect(driver, host="nowhere")
        db = connect(driver, host="db,db", port="1,5432", tcp_user_timeout=5000)
        assert (db.info.host, db.info.port) == ("db", 5432)
        with world.partition([world.named("app")], [world.named("db")]):
            with taking(4), pytest.raises(driver.OperationalError, match="timeout expired"):
                connect(driver, connect_timeout=4)
            with pytest.raises(driver.DatabaseError, match="timed out"):
                ask(db, "SELECT 1")
        assert world.now < 30

    run(world, main)


@pytest.mark.parametrize("end", ["crash", "kill", "stop"])
def test_commits_survive_and_open_transactions_do_not(world, postgres, end):
    async def write():
        db = await asyncpg.connect(DSN)
        await db.execute("INSERT INTO t VALUES (3); CREATE UNLOGGED TABLE cache AS SELECT 1")
        await db.execute("BEGIN; INSERT INTO t VALUES (4)")
        return db

    host = world.named("db")
    db = world.run(write())
    getattr(host, end)()
    assert host.exit_code == (0 if end == "stop" else None)
    world.run_for(1)
    assert db.is_closed() == (end != "crash")
    with pytest.raises(ValueError, match="db is not running"):
        postgres.query("SELECT 1")
    host.restart()
    assert postgres.query("SELECT max(id) FROM t") == [(3,)]
    assert postgres.query("TABLE cache") == ([(1,)] if end == "stop" else [])  # crash recovery empties it


def test_a_wiped_disk_starts_with_the_setup(world, postgres):
    postgres.query("DELETE FROM t")
    world.named("db").crash("wiped").remove()
    assert postgres.query("TABLE t") == [(1,), (2,)]


def test_pause_and_skew(world, postgres):
    world.named("db").pause(5)
    with taking(5):
        world.run(asyncpg.connect(DSN))
    with world.named("db").skew(3600):
        assert postgres.query("SELECT now()")[0][0].timestamp() == pytest.approx(time.time() + 3600, abs=0.01)


def test_keepalive_frees_the_locks_of_a_crashed_client():
    postgres = Postgres(settings={"tcp_keepalives_idle": "1min", "tcp_keepalives_interval": 1})

    def main():
        db = connect(psycopg2)
        ask(db, "SELECT pg_advisory_lock(1)")
        time.sleep(100)

    with World() as world:
        world.host("db", postgres)
        app = world.host("app", main)
        world.run_for(1)
        app.crash()
        for is_free in (False, True):
            world.run_for(50)
            assert postgres.query("SELECT pg_try_advisory_lock(1)") == [(is_free,)]


def test_queries_of_the_test(world, postgres):
    rows = postgres.query("SELECT 0; SELECT true, 1.5, 'é', NULL, '[1]'::jsonb, 'a'::bytea, '2020-01-01'::timestamptz")
    assert rows == [(True, Decimal("1.5"), "é", None, [1], b"a", datetime(2020, 1, 1, tzinfo=UTC))]
    with pytest.raises(ValueError, match='relation "missing" does not exist'):
        postgres.query("TABLE missing")
    with pytest.raises(ValueError, match="waits"):
        postgres.query("SELECT pg_sleep(1)")
    for sql in ("CREATE DATABASE other", "DROP DATABASE other", "VACUUM t", "CHECKPOINT"):
        assert postgres.query(sql) == []


def test_a_server_beside_the_app_with_its_own_user_and_port():
    async def names():
        db = await psycopg.AsyncConnection.connect("postgresql://ann:secret@localhost:6000/my-shop")
        async with db:
            return await (await db.execute("SELECT current_user, current_database()")).fetchone()

    with World() as world:
        host = world.host("app")
        host.spawn(Postgres(user="ann", database="my-shop", port=6000))
        assert world.run_in(host, names()) == ("ann", "my-shop")


@pytest.mark.parametrize("options", [{"settings": {"nonsense": 1}}, {"setup": "nonsense"}])
def test_the_server_explains_bad_options(options):
    with pytest.raises(NodeFailed, match="nonsense"), World() as world:
        world.host("db", Postgres(**options))


@each_driver
def test_an_error_survives_the_end_of_its_connection(world, postgres, driver):
    def main():
        with pytest.raises(driver.OperationalError, match='"missing" does not exist'):
            connect(driver, dbname="missing")
        with pytest.raises(driver.errors.DivisionByZero):
            connect(driver).cursor().execute("SELECT 1 / 0")
        assert ask(connect(driver), "SELECT 1") == 1

    run(world, main)


def test_each_session_has_its_own_keepalive(world, postgres):
    postgres.query("CREATE USER ann; ALTER USER ann SET tcp_keepalives_idle = 300")
    postgres.query("ALTER DATABASE postgres SET tcp_keepalives_interval = 1")

    def main():
        options = [{}, {"options": "-c tcp_keepalives_idle=200"}, {"user": "ann"}, {}]
        sessions = [connect(psycopg2, **option) for option in options]
        ask(sessions[0], "SET tcp_keepalives_idle = 100")
        ask(sessions[3], "SET tcp_keepalives_idle = 100; RESET tcp_keepalives_idle")
        assert [ask(db, "SHOW tcp_keepalives_idle") for db in sessions] == ["100", "200", "300", "7200"]
        for number, db in enumerate(sessions):
            ask(db, "SELECT pg_advisory_lock(%s)", number)
        time.sleep(100)

    app = world.host("app", main)
    world.run_for(50)
    app.crash()
    for first in range(4):
        held = postgres.query("SELECT objid FROM pg_locks WHERE locktype = 'advisory' ORDER BY 1")
        assert held == [(number,) for number in range(first, 4)]
        world.run_for(100)


def test_a_long_wait_for_a_row_needs_few_sessions():
    with World(skip_idle=False) as world:
        postgres = Postgres(setup="CREATE SEQUENCE checks; CREATE TABLE start AS SELECT now() AS at")
        world.host("db", postgres)
        is_due = "SELECT now() > at + '60s', nextval('checks') FROM start"
        took = world.run_until(lambda: postgres.query(is_due)[0][0], within=100)
        assert 59 < took <= 61
        [(checks,)] = postgres.query("SELECT last_value FROM checks")
        assert checks < 200


def test_a_server_that_is_collecting_an_ended_backend_is_not_taken_for_idle(monkeypatch):
    """Linux shows it as sleeping meanwhile. That lasts longer if it has many entries of ``/proc`` to remove."""
    disconnect = Lockstep.disconnect

    def disconnect_slowly(server, session):
        pid = session.socket.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED)
        *_, backend = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        for path in Path("/proc", backend).rglob("*"):
            os.path.lexists(path)
        disconnect(server, session)

    with World() as world:
        postgres = Postgres()
        world.host("db", postgres)
        world.run_for(1)
        monkeypatch.setattr(Lockstep, "disconnect", disconnect_slowly)
        for _ in range(200):
            assert postgres.query("SELECT 1") == [(1,)]


@each_driver
def test_drivers_read_the_variables_of_their_host(world, driver):
    seen = []

    def main():
        connection = driver.connect("")
        cursor = connection.cursor()
        cursor.execute("SELECT current_user, current_setting('application_name')")
        seen.append(cursor.fetchone())
        connection.close()

    for name in "ab":
        world.host(name, main, environ={"PGHOST": "db", "PGUSER": "postgres", "PGAPPNAME": name})
    world.run_for(1)
    assert sorted(seen) == [("postgres", "a"), ("postgres", "b")]
