"""Redis follows virtual time and faults."""

import asyncio
import random
import time

import pytest

from gossamer.sim import NodeFailed, Redis, World
from tests.sim.servers.support import require_servers

require_servers()
redis = pytest.importorskip("redis")
pytestmark = pytest.mark.slow


def run(main, **settings):
    with World(1) as world:
        world.host("cache", Redis(settings=settings))
        client = asyncio.to_thread(lambda: main(redis.from_url("redis://cache:6379", socket_timeout=None)))
        world.run_in(world.host("app"), client, within=1e8)


@pytest.mark.parametrize("seconds", [1, 30, 86_400])
def test_expiry_and_blocking_timeouts_are_virtual(seconds):
    def main(cache):
        cache.set("lease", 1, ex=seconds)
        time.sleep(seconds - 0.1)
        assert 50 < cache.pttl("lease") <= 100
        time.sleep(0.2)
        assert cache.get("lease") is None
        began = time.time()
        assert cache.blpop("jobs", seconds) is None
        assert seconds <= time.time() - began <= seconds * 1.001 + 0.12

    run(main)


def test_a_subscriber_hears_of_messages_and_expiry():
    def main(cache):
        subscriber = cache.pubsub(ignore_subscribe_messages=True)
        subscriber.subscribe("news", "__keyevent@0__:expired")
        cache.set("lease", 1, ex=5)
        began = time.time()
        cache.publish("news", "hello")
        assert [next(subscriber.listen())["data"] for _ in range(2)] == [b"hello", b"lease"]
        assert time.time() - began == pytest.approx(5, abs=0.3)

    run(main, **{"notify-keyspace-events": "Ex"})


def test_values_larger_than_all_buffers():
    def main(cache):
        value = random.randbytes(20 << 20)
        is_equal = cache.pipeline().set("key", value).get("key").get("key").execute() == [True, value, value]
        assert is_equal

    run(main)


@pytest.mark.parametrize("end", ["crash", "kill", "stop"])
@pytest.mark.parametrize("is_durable", [True, False])
def test_the_append_only_file_survives_until_a_wipe(end, is_durable):
    cache = Redis(settings={"appendonly": is_durable, "requirepass": "secret"})
    with World() as world:
        host = world.host("cache", cache)
        cache.query("RPUSH", "jobs", "é", b"\xff")
        if is_durable:
            cache.query("BGREWRITEAOF")
            world.run_for(1)
        getattr(host, end)()
        assert host.exit_code == (0 if end == "stop" else None)
        host.restart()
        assert cache.query("LRANGE", "jobs", 0, -1) == (["é", b"\xff"] if is_durable or end == "stop" else [])
        host.crash("wiped").remove()
        assert cache.query("DBSIZE") == 0


@pytest.mark.parametrize(("keys", "seconds", "kept"), [(1, 3000, 0), (1, 4000, 1), (100, 250, 0), (100, 350, 100)])
def test_by_default_a_kill_loses_the_writes_since_the_last_snapshot(keys, seconds, kept):
    """The times are those of ``save 3600 1 300 100`` in redis.conf."""
    cache = Redis()
    with World() as world:
        host = world.host("cache", cache)
        for key in range(keys):
            cache.query("SET", key, "value")
        world.run_for(seconds)
        cache.query("SET", "late", "value")
        host.kill().remove()
        assert cache.query("DBSIZE") == kept


def test_mistakes_are_explained():
    cache = Redis()
    with World() as world:
        world.host("cache", cache)
        with pytest.raises(ValueError, match="unknown command"):
            cache.query("NONSENSE")
        with pytest.raises(ValueError, match="does not block"):
            cache.query("BLPOP", "jobs", 0)
    with pytest.raises(ValueError, match="is not on a host"):
        cache.query("PING")
    with pytest.raises(NodeFailed, match="nonsense"), World() as world:
        world.host("cache", Redis(settings={"nonsense": 1}))


def test_a_query_chooses_its_database_by_argument_and_refuses_select():
    with World() as world:
        cache = Redis()
        world.host("cache", cache)
        cache.query("SET", "key", "value", database=1)
        assert [cache.query("DBSIZE", database=number) for number in (0, 1)] == [0, 1]
        with pytest.raises(ValueError, match="database="):
            cache.query("select", 1)


def test_info_is_the_same_in_each_run():
    """arq and rq ask for it when they start, and its length is part of the trace."""
    replies = []

    def main(cache):
        time.sleep(1)
        replies.append(str(cache.info()))

    for _ in range(3):
        run(main)
    assert len(set(replies)) == 1
