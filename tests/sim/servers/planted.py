"""Eight apps on real servers, each with a planted bug and a fixed twin.

Each function adds the hosts of its app, and returns the check for the end of the run.
"""

import asyncio
import random
import time
import uuid
from contextlib import closing, suppress

import asyncpg
import psycopg
import psycopg2
import redis
import sqlalchemy
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from redis.backoff import NoBackoff
from redis.retry import Retry

from gossamer.sim import Nemesis, Postgres, Redis, draw_plan, scenario
from tests.sim.servers.support import DSN

OUTAGES = (
    OSError,
    asyncpg.PostgresConnectionError,
    asyncpg.OperatorInterventionError,
    asyncpg.InterfaceError,
    asyncpg.InternalClientError,
    psycopg.OperationalError,
    psycopg2.DatabaseError,
    psycopg2.InterfaceError,
    sqlalchemy.exc.OperationalError,
    redis.ConnectionError,
    redis.TimeoutError,
)
FAULTS_S = 10
APPS = {}


class BugFound(AssertionError):
    """The app's own check has failed. Any other error is a false alarm."""


def planted(app):
    APPS[app.__name__] = app
    return app


def scenario_of(app, *, fixed):
    @scenario
    def under_default_faults(world):
        holds = app(world, fixed)
        nemesis = Nemesis(world, draw_plan(world, FAULTS_S))
        nemesis.run(FAULTS_S)
        nemesis.end()
        world.run_for(3)
        if not holds():
            raise BugFound(app.__doc__)

    return under_default_faults


def add_postgres(world, setup):
    world.host("db", postgres := Postgres(setup=setup))
    return postgres


def add_redis(world):
    world.host("cache", cache := Redis(settings={"appendonly": "yes"}))
    return cache


def redis_client(retries=0):
    return redis.Redis("cache", socket_timeout=2, retry=Retry(NoBackoff(), retries), decode_responses=True)


def repeat(action):
    while True:
        time.sleep(random.uniform(0.5, 1.5))
        with suppress(*OUTAGES):
            action()


async def repeat_async(action):
    while True:
        await asyncio.sleep(random.uniform(0.5, 1.5))
        with suppress(*OUTAGES):
            await action()


@planted
def lost_update(world, fixed):
    """Two transactions read a counter without locking its row."""
    db = add_postgres(world, "CREATE TABLE counter AS SELECT 0 AS n; CREATE TABLE visits ()")

    async def visit():
        connection = await asyncpg.connect(DSN)
        try:
            async with connection.transaction():
                count = await connection.fetchval("SELECT n FROM counter" + (" FOR UPDATE" if fixed else ""))
                await connection.execute("UPDATE counter SET n = $1", count + 1)
                await connection.execute("INSERT INTO visits DEFAULT VALUES")
        finally:
            connection.terminate()

    for name in "ab":
        world.host(name, lambda: repeat_async(visit))
    return lambda: db.query("TABLE counter") == db.query("SELECT count(*) FROM visits")


@planted
def missing_outbox(world, fixed):
    """An order is committed, and nothing remembers that its event has yet to be published."""
    db = add_postgres(world, "CREATE TABLE orders (id serial, in_outbox bool)")
    cache = add_redis(world)

    def order(pool):
        with pool.connection() as connection:
            ids = connection.execute("INSERT INTO orders (in_outbox) VALUES (%s) RETURNING id", [fixed]).fetchall()
            connection.commit()
            for (id,) in connection.execute("SELECT id FROM orders WHERE in_outbox") if fixed else ids:
                redis_client(retries=100).sadd("events", id)
                connection.execute("UPDATE orders SET in_outbox = false WHERE id = %s", [id])

    def main():
        with ConnectionPool(DSN, min_size=1) as pool:
            repeat(lambda: order(pool))

    world.host("app", main)
    settled = "SELECT id FROM orders WHERE NOT in_outbox ORDER BY id DESC OFFSET 1"  # the last may be under way
    return lambda: all(cache.query("SISMEMBER", "events", id) for (id,) in db.query(settled))


@planted
def retry_after_lost_commit(world, fixed):
    """A payment is repeated after an error, although only the reply to its commit was lost."""
    db = add_postgres(world, f"CREATE TABLE payments (id text {'UNIQUE' if fixed else ''})")

    def pay():
        id = uuid.uuid4().hex
        for _ in range(5):
            with suppress(*OUTAGES), closing(psycopg2.connect(DSN, connect_timeout=2)) as connection:
                connection.cursor().execute("INSERT INTO payments VALUES (%s) ON CONFLICT DO NOTHING", [id])
                connection.commit()
                return
            time.sleep(0.5)

    world.host("app", lambda: repeat(pay))
    return lambda: not db.query("SELECT id FROM payments GROUP BY id HAVING count(*) > 1")


@planted
def expired_lease(world, fixed):
    """A holder writes after its lease has expired."""
    cache = add_redis(world)
    if_held = "if redis.call('GET', 'lease') == ARGV[1] then redis.call(unpack(ARGV, 2)) end"

    def issue_invoice():
        client = redis_client()
        token = uuid.uuid4().hex
        if client.set("lease", token, nx=True, ex=10):
            number = client.llen("invoices")
            if fixed:
                client.eval(if_held, 0, token, "RPUSH", "invoices", number)
            else:
                client.rpush("invoices", number)
            client.eval(if_held, 0, token, "DEL", "lease")

    for name in "ab":
        world.host(name, lambda: repeat(issue_invoice))
    return lambda: len(set(cache.query("LRANGE", "invoices", 0, -1))) == cache.query("LLEN", "invoices")


@planted
def job_lost_with_its_worker(world, fixed):
    """A worker removes a job from the queue before it has done it."""
    cache = add_redis(world)

    def work():
        client = redis_client()
        job = client.blmove("jobs", "taken", 1) if fixed else client.blpop("jobs", 1)[1]
        time.sleep(0.01)
        client.pipeline().rpush("done", job).lrem("taken", 0, job).execute()

    cache.query("RPUSH", "jobs", *range(1000))
    world.host("worker", lambda: repeat(work))
    return lambda: sum(cache.query("LLEN", key) for key in ("jobs", "taken", "done")) >= (1000 if fixed else 999)


@planted
def write_skew(world, fixed):
    """Two bookings each see a free slot, which REPEATABLE READ allows."""
    db = add_postgres(world, "CREATE TABLE bookings (slot int)")

    def book(engine):
        with engine.begin() as connection:
            slot = connection.scalar(sqlalchemy.text("SELECT coalesce(max(slot), 0) + 1 FROM bookings"))
            connection.execute(sqlalchemy.text("INSERT INTO bookings VALUES (:slot)"), {"slot": slot})

    def main():
        level = "SERIALIZABLE" if fixed else "REPEATABLE READ"
        engine = sqlalchemy.create_engine("postgresql+psycopg://postgres@db/postgres", isolation_level=level)
        repeat(lambda: book(engine))

    for name in "ab":
        world.host(name, main)
    return lambda: not db.query("SELECT slot FROM bookings GROUP BY slot HAVING count(*) > 1")


@planted
def skipped_sequence_number(world, fixed):
    """A reader remembers the highest id, but transactions commit in another order than they draw their ids."""
    db = add_postgres(world, "CREATE TABLE events (id serial); CREATE TABLE seen AS SELECT 0 AS id")

    async def run(*statements):
        async def transact():
            async with pool.connection() as connection:
                for statement in statements:
                    await connection.execute(statement)

        async with AsyncConnectionPool(DSN, min_size=1, open=False) as pool:
            await repeat_async(transact)

    lock = ["SELECT pg_advisory_xact_lock(1)"] if fixed else []
    for name in "ab":
        world.host(name, lambda: run(*lock, "INSERT INTO events DEFAULT VALUES"))
    world.host("reader", lambda: run("INSERT INTO seen SELECT id FROM events WHERE id > (SELECT max(id) FROM seen)"))
    return lambda: not db.query("SELECT id FROM events WHERE id < (SELECT max(id) FROM seen) EXCEPT TABLE seen")


@planted
def counter_without_expiry(world, fixed):
    """A rate limiter counts and sets the expiry in two commands, so a user may be locked out for good."""
    cache = add_redis(world)

    def count():
        client = redis_client(retries=100)
        user = uuid.uuid4().hex
        if fixed:
            client.pipeline().incr(user).expire(user, 60).execute()
        elif client.incr(user) == 1:
            client.expire(user, 60)

    def holds():
        keys = cache.query("KEYS", "*")
        world.run_for(10)
        return all(cache.query("TTL", key) != -1 for key in keys)

    world.host("app", lambda: repeat(count))
    return holds
