"""Each message of a broker gives exactly one task, although real bridges are killed and the server crashes.

The oracle is outside of the product: a plain client writes the messages and reads what the broker still holds, and each
run of a task adds a line to a file.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from tests.mesh.cli.nodes import Nodes, read_until
from tests.mesh.integrations.brokers.servers.support import Place, kinds, until

ORDERS = str(Path(__file__).with_name("orders.py"))


@kinds("redis", "rabbitmq", "kafka", "apache_kafka")
@pytest.mark.parametrize(
    ("count", "kills"),
    [(400, 1), pytest.param(10_000, 5, marks=(pytest.mark.soak, pytest.mark.timeout(1200)))],
)
async def test_each_message_gives_exactly_one_task(
    place: Place, kind: str, server: Any, count: int, kills: int, tmp_path: Path
) -> None:
    """The messages come in portions, and a fault strikes when the first task of a portion has run."""
    (ledger := tmp_path / "ledger").touch()
    faults = ["kill"] * kills
    if kind != "kafka" or server.is_mock:
        faults.insert(kills // 2, "restart")
    began, under_way = time.monotonic(), []

    runs, done = list[tuple[int, str]](), set[int]()
    position = 0

    async def has_news() -> bool:
        nonlocal position
        assert bridge.poll() is None, "the bridge has ended"
        with ledger.open() as file:
            file.seek(position)
            text = "".join(file.read().rpartition("\n")[:2])  # the last line may be incomplete
        position += len(text)
        runs.extend(new := [(int(number), id) for number, id in map(str.split, text.splitlines())])
        done.update(number for number, _ in new)
        return bool(new)

    async def is_drained() -> bool:
        return await plain.unacknowledged() == 0

    with Nodes(tmp_path) as nodes:
        nodes.home["PYTHONPATH"] += os.pathsep + os.environ.get("PYTHONPATH", "")  # the clients may be there
        await asyncio.to_thread(nodes.start, "worker", program=ORDERS, LEDGER=str(ledger))
        join = "--join", nodes.ready["worker"]["addresses"][0], "--no-discovery", "--listen", "127.0.0.1:0"
        with (tmp_path / "errors").open("w") as nodes.errors:
            bridge = nodes.spawn("bridge", place.url, "task:order", *join)
            for at, fault in enumerate(faults):
                portion = range(at * count // len(faults), (at + 1) * count // len(faults))
                async with type(place.plain)(server.address, place.plain.name) as plain:  # a crash ends a connection
                    await plain.put([json.dumps({"number": each}).encode() for each in portion])
                while done.isdisjoint(portion):
                    await until(has_news)
                if fault == "kill":
                    bridge.kill()
                    bridge.wait()
                under_way.append(portion.stop - len(done))
                if fault == "kill":
                    bridge = nodes.spawn("bridge", place.url, "task:order", *join)
                else:
                    await asyncio.to_thread(server.restart)
            while len(done) < count:
                await until(has_news)
            async with type(place.plain)(server.address, place.plain.name) as plain:
                await until(is_drained)
                await has_news()
                await asyncio.to_thread(read_until, bridge, "ready")  # the killed one may have left it nothing to do
                bridge.terminate()
                assert await asyncio.to_thread(bridge.wait) == 0
                assert await is_drained(), "the bridge held messages that it had not acknowledged"
        # A second task for a message might not have run yet, but the mesh would list it.
        listed = nodes.json("task", "list", "--data", "worker", "--limit", str(2 * count))

    tasks = set(runs)
    assert Counter(number for number, _ in tasks) == dict.fromkeys(range(count), 1)
    assert {each["id"] for each in listed} == {id for _, id in tasks}
    print(
        f"{kind}: {count} messages, {len(listed)} tasks, {len(runs)} runs in {time.monotonic() - began:.0f} s; "
        f"not yet run at each of {faults}: {under_way}"
    )
