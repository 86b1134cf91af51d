"""With each real broker, every message is accounted for, and a backlog stays in the broker until its turn."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from gossamer import Agent, Node
from tests.mesh.cli.nodes import Nodes
from tests.mesh.integrations.brokers.servers.support import CLIENTS, Place, kinds, open_place, take, until
from tests.services import Kafka, RabbitMQ, Redis

FRAGILE = str(Path(__file__).with_name("crashing_agent.py"))
SECRET = "the secret of these tests"
every = kinds("redis", "rabbitmq", "kafka")


def new_node(name: str, **options: Any) -> Node:
    return Node(name, secret=SECRET, listen="127.0.0.1:0", discovery=False, **options)


def joining(node: Node, folder: Path) -> tuple[str, ...]:
    (secret := folder / "secret").write_text(SECRET)
    return "--join", str(node.addresses[0]), "--secret-file", str(secret), "--no-discovery", "--listen", "127.0.0.1:0"


@every
@pytest.mark.timeout(600)
async def test_every_message_is_accounted_for(place: Place, kind: str, server: Any, tmp_path: Path) -> None:
    (ledger := tmp_path / "ledger").touch()
    flaws = {3: {"unknown": 1}, 70: {"is_fatal": True}, 130: {"unknown": 1}}
    name, url = place.plain.name, place.url
    if kind == "rabbitmq":
        await place.plain.channel.declare_queue(f"{name}-q", durable=True, arguments={"x-queue-type": "quorum"})
        place.plain.name, url = f"{name}-q", f"{url}-q"

    async def put(numbers: range) -> None:
        await place.plain.put([json.dumps({"n": n, **flaws.get(n, {})}).encode() for n in numbers])

    def handled() -> set[int]:
        return {*map(int, ledger.read_text().split())}

    async def run_until(is_done: Callable[[], object]) -> None:
        async def keep_worker_running() -> object:
            if not workers or workers[-1].poll() is not None:
                workers.append(nodes.spawn("run", FRAGILE, "worker", *joining(one, tmp_path), LEDGER=str(ledger)))
            return is_done()

        await until(keep_worker_running)

    workers, routes = list[Any](), list[Any]()
    async with (
        open_place(kind, server) as dead,
        new_node("one") as one,
        new_node("two", bootstrap=one.addresses) as two,
    ):
        with Nodes(tmp_path) as nodes:
            await put(range(50))
            for _ in range(3):  # it stops at the bad message
                routes.append(one.bridge(url, "call:order"))
                await run_until(lambda: not routes[-1].is_running)
            routes.append(first := one.bridge(url, "call:order", rejected=dead.url))
            await put(range(50, 100))
            await run_until(lambda: len(workers) >= 5)
            await put(range(100, 400))
            routes.append(last := two.bridge(url, "call:order", rejected=dead.url))
            await run_until(lambda: len(handled()) > 100)
            if kind != "kafka" or server.is_mock:
                await asyncio.to_thread(server.restart)
            await first.stop()
            await run_until(lambda: len(handled()) == 400 - len(flaws) and last.lag == 0)
            await last.stop()
        letters: set[int] = set()
        async with dead.receiver() as receiver:
            while len(letters) < len(flaws):
                letters |= {json.loads(letter.body)["n"] for letter in await take(receiver, 1)}
    assert letters == flaws.keys() == set(range(400)) - handled()
    assert not any(route.counts.lost for route in routes)


@pytest.fixture
def large_server(kind: str) -> Iterator[Any]:
    with {"redis": Redis(flags=["--appendonly", "no"]), "rabbitmq": RabbitMQ(), "kafka": Kafka()}[kind] as server:
        yield server


@every
@pytest.mark.soak
@pytest.mark.timeout(900)
@pytest.mark.skipif(sys.platform != "linux", reason="it limits the address space of another process")
async def test_a_backlog_of_750_mb_passes_with_1_gib_of_address_space(
    kind: str, large_server: Any, tmp_path: Path
) -> None:
    """Small messages come first, so their size misleads the route."""
    import resource

    agent, handled = Agent("shop"), set[int]()
    sizes = [10] * 20 + [750_000] * 1000

    @agent.capability("store")
    async def store(picture: bytes) -> None:
        handled.add(int(picture[:10]))

    async def is_done() -> bool:
        assert bridge.poll() is None
        return len(handled) == len(sizes)

    if kind == "kafka":
        large_server.create_topic("backlog", 255)  # the mock keeps 5 MiB of each
    async with CLIENTS[kind](large_server.address, "backlog") as plain, new_node("worker") as node:
        node.add(agent)
        for n, size in enumerate(sizes):
            body = (b"%d" % n).ljust(size)
            if kind == "kafka":
                plain.producer.produce("backlog", body, partition=n % 255)
            await plain.put([] if kind == "kafka" else [body])
        with Nodes(tmp_path) as nodes:
            bridge = nodes.spawn("bridge", plain.url, "call:store?parallel=250", *joining(node, tmp_path))
            resource.prlimit(bridge.pid, resource.RLIMIT_AS, (1 << 30, 1 << 30))
            await until(is_done)
            status = await asyncio.to_thread(Path(f"/proc/{bridge.pid}/status").read_text)
    peak_mib = int(status.partition("VmHWM:")[2].split()[0]) >> 10
    print(f"{kind}: at most {peak_mib} MiB were resident")
    assert peak_mib < 400
