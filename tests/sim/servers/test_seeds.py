"""The randomness of real servers follows the seed. These tests need no driver, so the gate runs them."""

from datetime import UTC, datetime

import pytest

from gossamer.sim import Postgres, Redis, World
from tests.sim.servers.support import needs


@needs("Linux", "cc", "redis-server")
def test_random_replies_of_redis_follow_the_seed():
    def replies(seed):
        with World(seed) as world:
            world.host("cache", cache := Redis())
            cache.query("SADD", "set", *(f"member {number}" for number in range(200)))
            return cache.query("SMEMBERS", "set"), cache.query("SPOP", "set", 5)

    assert replies(1) == replies(1) != replies(2)


@pytest.mark.slow
@needs("Linux", "cc", "PostgreSQL")
def test_uuids_of_postgres_follow_the_seed():
    functions = ["gen_random_uuid()", "uuid_generate_v4()", "uuid_generate_v1()", "uuid_generate_v1mc()"]

    def generate(seed):
        with World(seed) as world:
            world.host("db", postgres := Postgres(setup='CREATE EXTENSION "uuid-ossp"'))
            return postgres.query(f"SELECT {', '.join(functions)} FROM generate_series(1, 100)")

    rows = generate(1)
    assert rows == generate(1)
    assert len({value for row in rows + generate(2) for value in row}) == 800
    assert {tuple(value.version for value in row) for row in rows} == {(4, 4, 1, 1)}
    since_epoch = datetime(2026, 1, 1, tzinfo=UTC) - datetime(1582, 10, 15, tzinfo=UTC)
    assert rows[0][2].time / 1e7 == pytest.approx(since_epoch.total_seconds(), abs=1)
