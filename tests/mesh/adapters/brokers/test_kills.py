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

from tests.mesh.adapters.brokers.support import Place, kinds, until
from tests.mesh.cli.nodes import Nodes

ORDERS = str(Path(__file__).with_name("orders.py"))


@kinds("redis", "rabbitmq", "kafka")
@pytest.mark.parametrize(
    ("count", "kills", "workers"),
    [(400, 1, 1), pytest.param(10_000, 5, 3, marks=(pytest.mark.soak, pytest.mark.timeout(1200)))],
)
async def test_each_message_gives_exactly_one_task(
    place: Place, kind: str, server: Any, count: int, kills: int, workers: int, tmp_path: Path
) -> None:
    """The messages come in portions, and a fault strikes when the first task of a portion has run."""
    (ledger := tmp_path / "ledger").touch()
    faults = ["kill"] * kills
    if kind != "kafka" or server.is_mock:
        faults.insert(kills // 2, "restart")
    began, under_way = time.monotonic(), []

    def runs() -> list[tuple[int, str]]:
        lines = ledger.read_text().split("\n")[:-1]  # the last one may be incomplete
        return [(int(number), id) for number, id in map(str.split, lines)]

    async def has_run(numbers: range, how_many: int) -> bool:
        assert bridge.poll() is None, "the bridge has ended"
        return len({number for number, _ in runs() if number in numbers}) >= how_many

    async def is_drained() -> bool:
        return await plain.unacknowledged() == 0

    with Nodes(tmp_path) as nodes:
        nodes.home["PYTHONPATH"] += os.pathsep + os.environ.get("PYTHONPATH", "")  # the clients may be there
        for each in range(workers):
            await asyncio.to_thread(nodes.start, f"worker-{each}", program=ORDERS, LEDGER=str(ledger))
        join = "--join", nodes.ready["worker-0"]["addresses"][0], "--no-discovery", "--listen", "127.0.0.1:0"
        with (tmp_path / "errors").open("w") as nodes.errors:
            bridge = nodes.spawn("bridge", place.url, "task:order", *join)
            for at, fault in enumerate(faults):
                portion = range(at * count // len(faults), (at + 1) * count // len(faults))
                async with type(place.plain)(server.address, place.plain.name) as plain:  # a crash ends a connection
                    await plain.put([json.dumps({"number": each}).encode() for each in portion])
                await until(lambda portion=portion: has_run(portion, 1))
                if fault == "kill":
                    bridge.kill()
                    bridge.wait()
                under_way.append(portion.stop - len({number for number, _ in runs()}))
                if fault == "kill":
                    bridge = nodes.spawn("bridge", place.url, "task:order", *join)
                else:
                    await asyncio.to_thread(server.restart)
            for part in range(1, 11):  # each part has its own limit of time
                await until(lambda part=part: has_run(range(count), part * count // 10))
            async with type(place.plain)(server.address, place.plain.name) as plain:
                await until(is_drained)
                bridge.terminate()
                assert await asyncio.to_thread(bridge.wait) == 0
                assert await is_drained(), "the bridge held messages that it had not acknowledged"
        # A second task for a message might not have run yet, but the mesh would list it.
        listed = nodes.json("task", "list", "--data", "worker-0", "--limit", str(2 * count))

    tasks = set(runs())
    assert Counter(number for number, _ in tasks) == dict.fromkeys(range(count), 1)
    assert {each["id"] for each in listed} == {id for _, id in tasks}
    print(
        f"{kind}: {count} messages, {len(listed)} tasks, {len(runs())} runs in {time.monotonic() - began:.0f} s; "
        f"not yet run at each of {faults}: {under_way}"
    )
