"""``python -m tests.sim.servers.stack SEED…`` prints a digest of each run of a contended stack under drawn faults."""

import asyncio
import logging
import sys
from contextlib import suppress

import asyncpg
import sqlalchemy
from psycopg2.pool import ThreadedConnectionPool
from sqlalchemy.ext.asyncio import create_async_engine

from gossamer.sim import Nemesis, World, draw_plan
from tests.sim.servers.planted import OUTAGES, add_postgres, add_redis, redis_client, repeat, repeat_async
from tests.sim.servers.support import DSN

SETUP = """
CREATE TABLE log (id serial, who text, note text DEFAULT concat(gen_random_uuid(), random(), pg_backend_pid(), now()));
CREATE TABLE claim (id int PRIMARY KEY);
"""
WRITERS = ["asyncpg", "django", "psycopg2", "sqlalchemy+asyncpg", "sqlalchemy+psycopg"]


async def with_asyncpg():
    """All sessions that wait for one transaction wake at its end, and race for the key."""

    async def claim():
        async with pool.acquire() as db, db.transaction():
            await db.execute("INSERT INTO claim VALUES (1); SELECT pg_sleep(0.3); DELETE FROM claim")
            await db.fetch("INSERT INTO log (who) VALUES ('asyncpg') RETURNING *")

    pool = await asyncpg.create_pool(DSN, min_size=0)
    await asyncio.gather(*(repeat_async(claim) for _ in range(6)))


async def with_sqlalchemy(driver):
    async def write():
        with suppress(sqlalchemy.exc.DBAPIError):
            async with engine.begin() as db:
                await db.execute(
                    sqlalchemy.text("INSERT INTO log (who) VALUES (:who)"), {"who": f"sqlalchemy+{driver}"}
                )

    engine = create_async_engine(DSN.replace("://", f"+{driver}://"), pool_pre_ping=True)
    await repeat_async(write)


def with_psycopg2():
    def write():
        db = pool.getconn()
        with suppress(*OUTAGES), db:
            db.cursor().execute("INSERT INTO log (who) VALUES ('psycopg2')")
            cache.sadd("set", *"abcdefgh")
            cache.rpush("popped", cache.spop("set"))
        pool.putconn(db)

    pool = ThreadedConnectionPool(0, 2, DSN)
    cache = redis_client()
    repeat(write)


def with_django():
    import django
    from django.conf import settings
    from django.core.management import call_command
    from django.db import Error, close_old_connections, models, transaction

    database = {"ENGINE": "django.db.backends.postgresql", "HOST": "db", "USER": "postgres", "NAME": "postgres"}
    settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["django.contrib.contenttypes"])
    django.setup()

    class Entry(models.Model):
        who = models.TextField()

        class Meta:
            app_label = "stack"
            db_table = "log"

    def write():
        close_old_connections()
        with suppress(Error), transaction.atomic():
            Entry.objects.get_or_create(who="django")  # with a savepoint
            list(Entry.objects.filter(who="django").iterator())  # with a named cursor

    if sys.argv[1:] == ["migrate"]:
        call_command("migrate", verbosity=0)
    else:
        repeat(write)


def run(seed):
    with World(seed) as world:
        db = add_postgres(world, SETUP)
        cache = add_redis(world)
        world.start_hosts()
        world.host("a", with_asyncpg)
        world.host("b", lambda: with_sqlalchemy("asyncpg"))
        world.host("c", lambda: with_sqlalchemy("psycopg"))
        world.host("d", with_psycopg2)
        django = "tests.sim.servers.stack:with_django"
        world.host("e", django).spawn(django, args=["migrate"])
        world.run_for(3)
        nemesis = Nemesis(world, draw_plan(world, 8, aimed=False))
        nemesis.run(8)
        nemesis.end()
        assert [who for (who,) in db.query("SELECT DISTINCT who FROM log ORDER BY 1")] == WRITERS
        assert db.query("TABLE django_migrations")
        log = db.query("SELECT count(*), md5(string_agg(log::text, '')) FROM log")
        print(seed, world.trace_hash, log, cache.query("LRANGE", "popped", 0, -1), flush=True)


if __name__ == "__main__":
    logging.disable()
    for argument in sys.argv[1:]:
        run(int(argument))
