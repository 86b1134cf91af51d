"""Real processes that run tasks, and a ``kill -9`` of a task's owner at a random moment, again and again.

``GOSSAMER_KILLS`` is how many (3; `make soak` does a hundred), ``GOSSAMER_SEED`` draws the moments.
"""

from __future__ import annotations

import asyncio
import os
import random
import sys
import time
from collections import Counter
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from gossamer import Node, TaskEvent
from tests.lan.lan import bound, free_ports
from tests.mesh.extensions.tasks.killed_worker import SECRET, STEP_S, STEPS

ROOT = Path(__file__).parents[4]
KILLS = int(os.environ.get("GOSSAMER_KILLS", "3"))
WITHIN_S = 2.0  # the task goes on elsewhere
pytestmark = pytest.mark.timeout(300 + 20 * KILLS)


class Worker:
    """One of the processes, in whichever life it is now."""

    def __init__(self, name: str, home: Path, port: int, watcher: str) -> None:
        self._arguments = [name, str(home / name), f"127.0.0.1:{port}", watcher, str(home / "log")]

    async def start(self) -> None:
        self.process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "tests.mesh.extensions.tasks.killed_worker", *self._arguments, cwd=ROOT,
            stdout=asyncio.subprocess.PIPE,
        )  # fmt: skip
        assert self.process.stdout is not None
        self.id = (await self.process.stdout.readline()).decode().strip()
        assert self.id, f"it ended with {await self.process.wait()}"

    async def kill(self) -> None:
        if self.process.returncode is None:
            self.process.kill()
        await self.process.wait()


async def submitted_and_killed(node: Node, workers: list[Worker], first: int, after_s: float) -> tuple[str, float]:
    """Submit a task, kill its owner so long after its beginning, and start that process again. The id of the task, and
    the time until another node went on with it; 0 if it had ended before."""
    events, seen = list[TaskEvent](), asyncio.Event()

    async def watch() -> None:
        async for event in task.events():
            events.append(event)
            seen.set()

    async def until_epoch(number: int) -> None:
        while not (events and (events[-1].epoch >= number or watching.done())):
            seen.clear()
            await seen.wait()

    task = await node.submit("sum", first)
    watching = asyncio.create_task(watch())
    watching.add_done_callback(lambda _: seen.set())
    await until_epoch(1)
    await asyncio.sleep(after_s)  # real time: the kill comes at any moment
    owner = next(each for each in workers if each.id == events[-1].node)
    epoch, killed_at = events[-1].epoch, time.perf_counter()
    had_ended = watching.done()
    await owner.kill()
    await until_epoch(epoch + 1)
    waited = 0.0 if had_ended or events[-1].epoch == epoch else time.perf_counter() - killed_at
    await owner.start()
    await watching
    assert await task == first + STEPS * (STEPS - 1) // 2
    assert [each.seq for each in events] == [*range(1, len(events) + 1)]
    assert [each.text for each in events if each.text in map(str, range(STEPS))] == [*map(str, range(STEPS))]
    assert events == [event async for event in node.task(task.id).events()]
    return task.id, waited


@pytest.mark.slow
async def test_kill_9_of_the_owner_at_any_moment(tmp_path: Path) -> None:
    rng, waits, kills = random.Random(os.environ.get("GOSSAMER_SEED", 5)), list[float](), 0
    async with AsyncExitStack() as ends:
        node = await ends.enter_async_context(
            Node("watcher", secret=SECRET, listen="127.0.0.1:0", discovery=False, data=str(tmp_path / "watcher"))
        )
        workers = [Worker(f"{port}", tmp_path, port, node.addresses[0]) for port in free_ports(3)]
        for each in workers:
            await each.start()
            ends.push_async_callback(each.kill)
        await node.wait_for_members(4, timeout=bound(20.0))
        while len(waits) < KILLS:
            kills += 1
            id, waited = await submitted_and_killed(node, workers, kills, rng.random() * STEPS * STEP_S)
            ran = Counter(line for line in (tmp_path / "log").read_text().splitlines() if line.startswith(id))
            assert sum(ran.values()) <= STEPS + 1, f"more was repeated than the step under way: {ran}"
            if waited:
                waits.append(waited)
    print(f"{KILLS} kills: {sum(waits) / KILLS:.2f} s on average until it went on, {max(waits):.2f} s at most")
    assert max(waits) < bound(WITHIN_S)
