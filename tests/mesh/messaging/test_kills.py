"""Two real processes, killed with SIGKILL while letters or questions under keys are on their way: none lost, none
counted twice.

``GOSSAMER_KILLS`` is how many times somebody is killed (3; `make soak` does a hundred).
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import random
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.lan.lan import free_ports

ROOT = Path(__file__).parents[3]
KILLS = int(os.environ.get("GOSSAMER_KILLS", "3"))  # one costs about a second
pytestmark = pytest.mark.timeout(300 + 10 * KILLS)


class End:
    """One courier, in whichever process it is now."""

    process: asyncio.subprocess.Process

    def __init__(self, role: str, home: Path, listen: int, peer: int) -> None:
        self.role, self.home, self.log = role, home / role, home / "promises"
        self._arguments = [str(self.home), f"127.0.0.1:{listen}", f"127.0.0.1:{peer}", str(self.log)]
        self.home.mkdir()

    async def start(self) -> str:
        self.process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "tests.mesh.messaging.peer_process", self.role, *self._arguments, cwd=ROOT,
            stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE, limit=1 << 24,
        )  # fmt: skip
        return str((await self._line())["id"])

    async def _line(self) -> dict[str, Any]:
        assert self.process.stdout is not None
        line = await self.process.stdout.readline()
        assert line, f"{self.role} ended with {await self.process.wait()}"
        answer: dict[str, Any] = json.loads(line)
        return answer

    def say(self, text: str) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(text.encode() + b"\n")

    async def ask(self) -> dict[str, Any]:
        self.say("?")
        return await self._line()

    async def kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):  # it ended by itself: ``ask`` says how
            self.process.kill()
        await self.process.wait()


async def at_work(one: End) -> None:
    """Return once more was promised, or answered, than before: however long both need to start and to meet."""

    def done() -> int:
        return sum(one.role == "send" or " " in line for line in one.log.read_text().splitlines())

    one.log.touch()
    before = done()
    while done() == before:  # noqa: ASYNC110 - another process
        await asyncio.sleep(0.02)


async def fell_again_and_again(one: End, taker: End) -> None:
    """Kill either, and start it again, so often."""
    rng = random.Random(os.environ.get("GOSSAMER_SEED", 5))
    to = await taker.start()
    await one.start()
    one.say(to)
    for _ in range(KILLS):
        await at_work(one)
        await asyncio.sleep(rng.random() * 0.4)  # real time: the kill comes at any moment
        fallen = rng.choice((one, taker))
        await fallen.kill()
        await fallen.start()
        if fallen is one:
            one.say(to)
    await at_work(one)
    one.say("enough")


@pytest.mark.slow
async def test_kill_9_of_either_side_loses_nothing_and_repeats_nothing(tmp_path: Path) -> None:
    ports = free_ports(2)
    sender, taker = End("send", tmp_path, *ports), End("take", tmp_path, *reversed(ports))
    try:
        await fell_again_and_again(sender, taker)
        await sender.ask()
        promised = set((tmp_path / "promises").read_text().split())
        assert promised
        while not promised <= set((seen := await taker.ask())["seen"]):  # noqa: ASYNC110 - another process
            await asyncio.sleep(0.1)
        assert seen["count"] == len(seen["seen"])
        print(f"{KILLS} kills: {len(promised):,} letters promised, each handled, none twice")
    finally:
        await sender.kill()
        await taker.kill()


@pytest.mark.slow
async def test_under_a_key_kill_9_of_either_side_changes_no_answer_and_repeats_nothing(tmp_path: Path) -> None:
    ports = free_ports(2)
    asker, taker = End("ask", tmp_path, *ports), End("take", tmp_path, *reversed(ports))
    try:
        await fell_again_and_again(asker, taker)
        await asker.ask()  # it ends with an error, and so this, when an answer differs from the one before
        told = [line.split() for line in (tmp_path / "promises").read_text().splitlines()]
        answers = dict(line for line in told if len(line) == 2)
        seen = await taker.ask()
        assert answers and set(answers) <= set(seen["seen"])
        assert len(set(answers.values())) == len(answers)
        assert seen["count"] == len(seen["seen"])
        print(f"{KILLS} kills: {len(answers):,} answers, each the same when asked again, none booked twice")
    finally:
        await asker.kill()
        await taker.kill()
