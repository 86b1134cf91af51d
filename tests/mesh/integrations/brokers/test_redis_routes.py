"""Routes with a real Redis, and ``gossamer bridge``. The suite for all brokers has the rest of the driver."""

from __future__ import annotations

import asyncio
import json
import signal
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest

from gossamer import AdapterError, Agent, Node, Url
from tests.services import Redis

pytestmark = pytest.mark.services
SECRET = "the secret of these tests"


@pytest.fixture(scope="module")
def server() -> Iterator[Redis]:
    with Redis(password="hush-hush") as made:
        yield made


@pytest.fixture
def client(server: Redis) -> Iterator[Any]:
    import redis

    with redis.Redis("127.0.0.1", server.port, password=server.password, protocol=2) as made:
        made.flushall()
        yield made


def url(server: Redis, query: str) -> str:
    return f"redis://:{server.password}@{server.address}?{query}"


def shop(**options: Any) -> tuple[Node, list[Any]]:
    node, handled = Node(secret=SECRET, discovery=False, listen="127.0.0.1:0", **options), list[Any]()
    agent = node.add(Agent("shop"))

    @agent.task("order")
    @agent.capability("order")
    async def order(id: str, n: int = 0) -> None:
        handled.append((id, n))

    return node, handled


async def until(is_done: Callable[[], object]) -> None:
    async with asyncio.timeout(60):
        while not is_done():  # noqa: ASYNC110
            await asyncio.sleep(0.02)


@asynccontextmanager
async def gossamer(*words: object) -> AsyncIterator[asyncio.subprocess.Process]:
    pipe = asyncio.subprocess.PIPE
    child = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "gossamer", *map(str, words), stdout=pipe, stderr=pipe
    )
    try:
        async with asyncio.timeout(120):
            yield child
    finally:
        if child.returncode is None:
            child.kill()
        await child.communicate()


async def test_entries_of_any_writer_become_tasks_once(server: Redis, client: Any) -> None:
    """Neither a second group nor a rewound one repeats a task. A new stream with the same entry does."""
    node, handled = shop()
    async with node:
        client.xadd("orders", {"id": "007", "n": "1"}, id="1-1")
        client.xadd("orders", {"body": '{"id": "b"}'})
        client.xadd("orders", {"id": "c", "n": "many"})
        first = node.bridge(url(server, "stream=orders&group=g"), "task:order", rejected=url(server, "stream=dead"))
        await until(lambda: len(handled) == 2 and first.counts.rejected)
        assert sorted(handled) == [("007", 1), ("b", 0)] and "hush" not in first.name + node.metrics()
        ((_, letter),) = client.xrange("dead")
        assert json.loads(letter[b"body"]) == {"id": "c", "n": "many"} and b"'n'" in letter[b"header.gossamer-error"]

        client.xgroup_setid("orders", "g", "0")
        async with node.bridge(
            url(server, "stream=orders"), "task:order", rejected=url(server, "stream=dead")
        ) as other:
            await until(lambda: (first.counts.delivered, other.counts.delivered) == (4, 2))
        assert len(await node.tasks()) == 2

        client.delete("orders")
        client.xadd("orders", {"id": "007", "n": "1"}, id="1-1")
        await until(lambda: len(handled) == 3 and not client.xpending("orders", "g")["pending"])


async def test_new_entries_wait_for_those_of_a_dead_consumer(server: Redis, client: Any) -> None:
    ids = [client.xadd("orders", {"id": "a", "n": n}) for n in range(4)]
    client.xgroup_create("orders", "g", "0")
    client.xreadgroup("g", "dead", {"orders": ">"}, count=3)
    client.xclaim("orders", "g", "dead", 0, ids[:3], idle=4000)
    client.xdel("orders", ids[1])
    node, handled = shop()
    async with node, node.bridge(url(server, "stream=orders&group=g"), "call:order") as route:
        await until(lambda: len(handled) == 3)
    assert [n for _, n in handled] == [0, 2, 3] and route.counts.lost == 1


async def test_a_user_with_the_documented_rights_can_use_all_routes(server: Redis, client: Any) -> None:
    rights = "+@stream +@pubsub +@transaction +@connection +eval +time"
    client.execute_command("ACL", "SETUSER", "ann", "on", ">her-word", "~*", "&*", *rights.split())
    base, (node, handled) = f"redis://ann:her-word@{server.address}/2", shop()
    async with node:
        for at, place in enumerate(("stream=s", "channel=c")):
            await node.bridge(f"{base}?{place}", "call:order").ready(30)
            await node.bridge(f"call:send{at}", f"{base}?{place}").ready(30)
            await node.call(f"send{at}", {"id": place})
        await until(lambda: len(handled) == 2)


def test_a_channel_both_ways_without_asyncio(server: Redis, client: Any) -> None:
    channel, outside = url(server, "channel=chat"), client.pubsub()
    with Node(discovery=False) as node, node.subscribe("chat") as inside, outside:
        outside.subscribe("chat")
        assert outside.get_message(timeout=30)["type"] == "subscribe"
        routes = [node.bridge("topic:chat", channel), node.bridge(channel, "topic:chat")]
        for each in routes:
            each.ready(30)
        for n in range(2):
            node.publish("chat", {"n": n})
            assert (outside.get_message(timeout=30)["data"], next(inside).body) == (b'{"n":%d}' % n, {"n": n})
            client.publish("chat", "hello")
            assert (outside.get_message(timeout=30)["data"], next(inside).body) == (b"hello", "hello")
        assert routes[1].counts.looped == 2


async def test_the_command_joins_and_exits_with_the_cause(server: Redis, client: Any, tmp_path: Path) -> None:
    (secret := tmp_path / "secret").write_text(SECRET)
    client.xadd("orders", {"id": "a"})
    client.xadd("orders", {"body": "{"})
    node, handled = shop(data=tmp_path / "node")
    async with node:
        joining = "--join", node.addresses[0], "--secret-file", secret, "--no-discovery", "--listen", "127.0.0.1:0"
        async with gossamer("bridge", url(server, "stream=orders&group=g"), "task:order", *joining) as child:
            out, err = await child.communicate()
        assert child.returncode == 1 and b"--rejected URL" in err and b"hush" not in out + err, err
        await until(lambda: handled)
    assert client.xpending("orders", "g")["pending"] == 1


async def test_the_command_runs_beside_a_node_until_a_signal(server: Redis, client: Any, tmp_path: Path) -> None:
    data = "--data", tmp_path / "node"
    async with gossamer("up", *data, "--no-discovery", "--listen", "127.0.0.1:0") as node:
        assert node.stdout and await node.stdout.readline()
        async with gossamer("bridge", "call:send", url(server, "stream=out"), *data, "--json") as child:
            assert child.stdout and json.loads(await child.stdout.readline())["event"] == "ready"
            async with gossamer("call", "send", "n=1", *data) as call:
                assert await call.wait() == 0, await call.communicate()
            async with gossamer("doctor", *data) as doctor:
                assert b"route call:send -> redis://" in (await doctor.communicate())[0]
            child.send_signal(signal.SIGTERM)
            out, err = await child.communicate()
    assert (child.returncode, err) == (0, b"") and b'"delivered":1' in out.replace(b" ", b"")
    assert [fields[b"body"] for _, fields in client.xrange("out")] == [b'{"n":1}']


@pytest.mark.parametrize(
    ("place", "words"),
    [("?stream=jobs", "not a stream"), ("/99?stream=a", "lower database number"), ("?channel=a.*", "pattern")],
)
async def test_a_wrong_place_names_its_remedy(server: Redis, client: Any, place: str, words: str) -> None:
    from gossamer.mesh.integrations.brokers.redis import create

    client.rpush("jobs", "a")
    with pytest.raises(AdapterError, match=words):
        async with create(Url.parse(f"redis://:{server.password}@{server.address}{place}")) as broker:
            await broker.subscribe(1)


async def test_dead_letters_that_return_stop_the_route_and_can_be_tried_again(server: Redis, client: Any) -> None:
    node, handled = shop()
    source, dead = url(server, "stream=orders"), url(server, "stream=dead")
    async with node:
        client.xadd("orders", {"n": "2"})
        route = node.bridge(source, "task:order", rejected=source.replace("127.0.0.1", "127.1"))  # another name for it
        await until(lambda: not route.is_running or route.counts.rejected > 101)
        assert route.counts.rejected in (100, 101)  # the last letter may be under way when the route stops
        assert "dead letters loop back" in route.problem

        route = node.bridge(source, "task:order", rejected=dead)
        await until(lambda: route.counts.rejected)
        ((_, letter),) = client.xrange("dead")
        client.xadd("orders", letter | {b"body": b'{"id":"7","n":"2"}'})
        await until(lambda: handled)
        assert handled == [("7", 2)]


async def test_a_dead_letter_that_nobody_receives_stays_or_is_counted(server: Redis, client: Any) -> None:
    source, dead = url(server, "stream=orders"), url(server, "channel=dead")
    async with shop()[0] as node:
        client.xadd("orders", {"n": "2"})
        route = node.bridge(source, "task:order", rejected=dead)
        await until(lambda: not route.is_running or route.counts.rejected)
        assert "no subscriber" in route.problem

        route = node.bridge(url(server, "channel=orders"), "task:order", rejected=dead)
        await until(lambda: client.publish("orders", "{}") and route.counts.rejected)
        await route.stop()
        assert route.counts.lost >= route.counts.rejected

        with client.pubsub() as reader:
            reader.subscribe("dead")
            assert reader.get_message(timeout=60)["type"] == "subscribe"
            route = node.bridge(source, "task:order", rejected=dead)
            await until(lambda: route.counts.rejected)
            assert reader.get_message(timeout=60)["data"] == b'{"n":"2"}'


async def test_a_full_server_has_its_own_remedy(server: Redis, client: Any) -> None:
    from gossamer.mesh.integrations.brokers.redis import create

    client.config_set("maxmemory", 1)
    try:
        with pytest.raises(AdapterError, match="raise maxmemory"):
            async with create(Url.parse(url(server, "stream=orders"))) as broker:
                await broker.subscribe(1)
    finally:
        client.config_set("maxmemory", 0)


async def test_a_route_keeps_reading_a_full_server(server: Redis, client: Any) -> None:
    node, handled = shop()
    async with node:
        async with node.bridge(url(server, "stream=orders"), "call:order") as route:
            await route.ready()
        client.xadd("orders", {"id": "a"})
        client.config_set("maxmemory", 1)
        try:
            async with node.bridge(url(server, "stream=orders"), "call:order"):
                await until(lambda: handled)
        finally:
            client.config_set("maxmemory", 0)


@pytest.mark.parametrize("seed", range(3))
async def test_each_trimmed_entry_is_counted_once(server: Redis, client: Any, seed: int) -> None:
    """Entries are trimmed unread, while a receiver holds them, and between two receivers."""
    from gossamer.mesh.integrations.brokers.redis import create

    rng, sent, finished, lost = Random(seed), 0, 0, 0
    for _ in range(3):
        client.xadd("orders", {"body": "trimmed before the group existed"}, maxlen=0, approximate=False)
    for is_last in (False, False, False, True):
        async with create(Url.parse(url(server, "stream=orders"))) as broker:
            await broker.subscribe(100)
            for _ in range(4):
                for _ in range(count := rng.randint(1, 30)):
                    client.xadd("orders", {"body": ""}, maxlen=10, approximate=False)
                sent += count
                records = await broker.receive(rng.randint(0, 12))
                if is_last or rng.random() < 0.7:
                    await broker.acknowledge(records)
                    finished += len(records)
            while is_last and await broker.measure_lag() != 0:
                await broker.acknowledge(records := await broker.receive(100))
                finished += len(records)
            lost += broker.lost
    assert lost and finished + lost == sent


async def test_a_body_that_no_call_can_carry_stays_in_its_stream(server: Redis, client: Any) -> None:
    id = client.xadd("orders", {"body": bytes(65 << 20)})
    client.xadd("orders", {"id": "a"})
    node, handled = shop()
    async with node, node.bridge(url(server, "stream=orders"), "call:order", rejected=url(server, "stream=dead")):
        await until(lambda: handled)
    ((_, letter),) = client.xrange("dead")
    assert letter[b"message.id"].endswith(id) and b"left in the source" in letter[b"header.gossamer-error"]
