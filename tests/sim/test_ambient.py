"""Code that was never told of a world obeys it all the same: clocks, chance, and nothing that leaves it."""

from __future__ import annotations

import asyncio
import os
import queue
import random
import re
import secrets
import signal
import socket
import subprocess
import threading
import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from random import random as drawn
from time import strftime as shown
from time import time as told
from typing import Any

import nacl.signing
import pytest

from gossamer.sim import NodeFailed, NotSimulated, World, scenario
from gossamer.sim.loop import step_timeout
from gossamer.sim.loop.clock import EPOCH


class App:
    """A user's program: knows of no ``Env``."""

    def __init__(self, name: str, **_: Any) -> None:
        self.name = name
        self.seen: list[Any] = []

    async def start(self) -> None:
        self.task = asyncio.create_task(self.live())

    async def stop(self) -> None:
        self.task.cancel()

    async def live(self) -> None:
        while True:
            self.seen.append((time.time(), time.monotonic(), random.random(), uuid.uuid4(), os.urandom(4)))
            self.seen.append((random.choice("abc"), secrets.token_hex(4), bytes(nacl.signing.SigningKey.generate())))
            self.seen.append((random.Random().random(), random.SystemRandom().random(), secrets.randbelow(1 << 40)))
            await asyncio.sleep(random.uniform(0.5, 1.0))


def seen(seed: int) -> list[list[Any]]:
    with World(seed) as world:
        a, b = world.spawn(2, program=App)
        world.run_for(0.1)
        a.skew(100.0)
        world.run_for(10.0)
        assert a.node.seen[0][0] == EPOCH / 1e9 and a.node.seen[3][0] > EPOCH / 1e9 + 100
        assert b.node.seen[3][0] < EPOCH / 1e9 + 2 and b.node.seen[3][1] < 2
        return [a.node.seen, b.node.seen]


def test_unmodified_code_obeys_the_seed_per_node() -> None:
    one = seen(1)
    assert one == seen(1)
    assert one != seen(2)
    assert one[0][0][2:] != one[1][0][2:]  # each node draws for itself


def test_after_a_world_everything_is_as_it_was() -> None:
    before = (time.time, os.urandom, random.random, random.Random.seed, threading.Thread.start, asyncio.as_completed)
    with World(1) as world:
        world.spawn(1, program=App)
        assert time.time() == before[0]() == EPOCH / 1e9
        assert os.urandom(16) != os.urandom(16)
    after = (time.time, os.urandom, random.random, random.Random.seed, threading.Thread.start, asyncio.as_completed)
    assert before == after


@dataclass
class Lease:
    """A program that took hold of the clock before there was a world: by name, default, factory and attribute."""

    began: float = field(default_factory=time.time)
    clock = time.time

    def ages(self, now: Callable[[], float] = time.time, *, then: Callable[[], float] = told) -> list[float]:
        return [each - self.began for each in (now(), then(), self.clock(), told())]


def test_what_was_bound_before_the_world_began_obeys_it_too() -> None:
    """A lease of five seconds by ``datetime.now`` never expired: thirty seconds of a world take a tenth of one."""

    async def live(seen: list[Any]) -> None:
        lease = Lease()
        await asyncio.sleep(5.0)
        seen += [round(each, 6) for each in lease.ages()]
        seen += [datetime.now(UTC), datetime.now(), datetime.utcnow(), date.today(), drawn()]
        now = time.localtime(time.time())
        assert time.localtime() == now and time.ctime() == time.asctime() == time.asctime(now) == shown("%c")
        assert time.gmtime(None) == time.gmtime(time.time()) and shown("%Y", time.gmtime(0)) == "1970"

    def once(seed: int, seen: list[Any]) -> list[Any]:
        with World(seed) as world:
            (node,) = world.spawn(1, program=App)
            node.skew(86400.0)
            world.run_in(node, live(seen))
            seen.append(random.random())  # the story's own line: from the seed, as all of it
        return seen

    seen = once(1, [])
    assert seen[:5] == [5.0] * 4 + [datetime.fromtimestamp(EPOCH / 1e9 + 86405.0, UTC)]
    assert seen == once(1, []) and seen[-2:] != once(2, [])[-2:]
    assert abs(told() - time.time()) < 1.0 and abs(datetime.now(UTC).timestamp() - time.time()) < 1.0
    assert told() > EPOCH / 1e9 + 86400.0 * 30  # the real one again


def test_a_step_without_end_is_ended_and_named(monkeypatch: pytest.MonkeyPatch) -> None:
    """A loop that waits for a time which stands still: it hung, for ever and without a word."""
    monkeypatch.setattr(step_timeout, "STEP_CPU_S", 0.05)

    async def waits() -> None:
        until = time.time() + 1.0
        while time.time() < until:
            with suppress(Exception):
                pass

    with pytest.raises(NotSimulated, match="a step is blocking"), World(1) as world:
        world.run(waits())
    assert not hasattr(signal, "getitimer") or signal.getitimer(signal.ITIMER_VIRTUAL) == (0.0, 0.0)
    assert "gossamer-cpu-timer" not in [thread.name for thread in threading.enumerate()]


def test_a_librarys_own_thread_lives_in_the_real_world() -> None:
    """It was killed in its sleep by a world it had no part in, and its draws were the story's."""
    asked, answered = queue.Queue[None](), queue.Queue[Any]()

    def live() -> None:
        asked.get()
        time.sleep(0.0)
        answered.put((time.time(), random.random()))

    def once(*, beside: bool) -> float:
        async def draws() -> float:
            if beside:
                asked.put(None)
                now, _ = answered.get()
                assert now > EPOCH / 1e9 + 86400.0 * 30
            return random.random()

        thread = threading.Thread(target=live)
        if beside:
            thread.start()
        with World(1) as world:
            return world.run(draws())

    assert once(beside=True) == once(beside=False)


def test_another_loop_beside_an_open_world_is_refused() -> None:
    """``asyncio.run(node.request(…))`` waited ten real seconds for a reply that could not come."""

    async def ask() -> None: ...

    with World(1) as world:
        with pytest.raises(NotSimulated, match=r"world\.run\(coroutine\)"):
            asyncio.run(ask())
        world.run(ask())
    asyncio.run(ask())


@pytest.mark.parametrize(
    "leave",
    [
        lambda: socket.socket(type=socket.SOCK_RAW),
        lambda: subprocess.run(["true"], check=False),
        lambda: os.system("true"),
    ],
)
def test_leaving_the_world_by_a_module_raises_at_the_call(leave: Callable[[], None]) -> None:
    async def leaves() -> None:
        with pytest.raises(NotSimulated):
            leave()

    with World(1) as world:
        world.run(leaves())


def test_who_leaves_the_world_fails_the_run_though_everybody_expects_errors() -> None:
    """A handler's errors are its caller's to hear, and callers shrug at them: the net may be cut."""

    @scenario(nodes=2)
    def shop(world: World) -> None:
        """A handler that starts a real program."""
        a, b = world.nodes
        world.run_for(1.0)

        @a.node.on("price")
        async def price(request: Any) -> None:
            os.system("true")  # noqa: ASYNC221

        async def ask() -> None:
            with suppress(Exception):
                await b.node.request(a.name, "price", "tea")

        world.run(ask())

    told = shop.run(1).explain()
    assert "NodeFailed: n1/1 raised" in told and "a subprocess would escape" in told, told
    assert re.search(r"\(test_ambient\.py:\d+ in price; seed 1", told), told


def test_a_programs_own_exception_handler_is_asked_about_its_own_errors_only() -> None:
    class Shrugs(App):
        async def live(self) -> None:
            loop = asyncio.get_running_loop()
            if self.name == "n1":
                loop.set_exception_handler(lambda _, context: self.seen.append(context["exception"]))
            await asyncio.sleep(1.0 if self.name == "n1" else 2.0)
            loop.call_soon(lambda: 1 // 0)

    with pytest.raises(NodeFailed, match="n2/1 raised"), World(1) as world:
        one, _ = world.spawn(2, program=Shrugs)
        world.run_for(1.5)
        assert [type(each) for each in one.node.seen] == [ZeroDivisionError]
        world.run_for(1.0)


def test_as_completed_yields_in_an_order_the_seed_decides() -> None:
    async def order() -> list[int]:
        return [await each for each in asyncio.as_completed([asyncio.sleep(0.1, n) for n in range(8)])]

    def once(seed: int) -> list[int]:
        with World(seed) as world:
            return world.run(order())

    assert once(5) == once(5)
    assert len({tuple(once(seed)) for seed in range(5)}) > 1


def test_a_small_frame_is_read_once_for_all_nodes_of_a_world_and_never_instead_of_another() -> None:
    from gossamer.mesh.state.replica.model.replay import changes_of
    from gossamer.transport import frame as frames
    from tests.transport.test_frame import sealed

    one, other = sealed(), sealed(items=(b"\x93\x00\x00\x91\x93\x01\xa1x\x01",), count=1)
    large = sealed(items=(b"\xc5\x80\x00" + bytes(1 << 15),), count=1)
    assert frames.parse(one.raw) is not frames.parse(one.raw)
    with World(seed=1):
        held = frames.parse(one.raw)
        assert frames.parse(bytes(bytearray(one.raw))) is held
        assert frames.parse(large.raw) is not frames.parse(large.raw)
        read = frames.parse(other.raw)
        assert [read.raw, held.raw] == [other.raw, one.raw]
        assert changes_of(read, "ann", {}) is changes_of(read, "ann", {})
        assert changes_of(read, "ann", {"bob": 1}) is not changes_of(read, "ann", {})  # they may be given other causes
        stub = bytearray(one.stub())
        genuine = frames.parse_stub(bytes(stub))
        stub[-frames.SIGNATURE_BYTES - 1] ^= 1  # of another body, says a liar
        forged = frames.parse_stub(bytes(stub))
        assert (genuine.digest, genuine.stub()) == (one.digest, one.stub()) != (forged.digest, forged.stub())
    assert frames.parse(one.raw) is not held, "it is forgotten with the world"
