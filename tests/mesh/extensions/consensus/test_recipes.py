"""Locks, leaders and keys on simulated nodes and clients, while these and the voters fail."""

from __future__ import annotations

import ast
import asyncio
import math
import re
from collections.abc import Coroutine, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from gossamer import Client, Closed, LeaseLost, LockTimeout, NoQuorum, ValueRefused, VersionMismatch
from gossamer.mesh.extensions.consensus.recipes.values import decode_value, encode_value
from gossamer.sim import World


class Mesh:
    """The voters a, b and c, and the member d."""

    def __init__(self, world: World[Any]) -> None:
        self.world = world
        self.a, self.b, self.c, self.d = self.nodes = world.spawn(names=[*"abcd"])
        world.run_until(lambda: all(len(each.node.members()) == 4 for each in self.nodes))
        self.do(self.a, self.a.node.voters.found("a", "b", "c"))

    def do(self, where: Any, work: Coroutine[Any, Any, Any]) -> Any:
        async def caught() -> Any:
            return (await asyncio.gather(work, return_exceptions=True))[0]

        task = self.world.start_in(where, caught())
        self.world.run_until(task.done, within=60.0)
        if isinstance(task.result(), BaseException):
            raise task.result()
        return task.result()

    def queue_up(self, where: Any, **options: Any) -> asyncio.Task[Any]:
        task = self.world.start_in(where, where.node.lock("x", **options).acquire())
        self.world.run_for(0.2)
        return task

    def queue(self) -> list[str]:
        return [each.name for each in self.do(self.c, self.c.node.lock("x").queue())]

    def client(self, member: Any) -> Any:
        def program(name: str, env: Any, data: Any) -> Client:
            return Client(member.node.addresses, secret="the secret of a world", name=name, env=env)

        return self.world.spawn(names=["ann"], program=program)[0]


@pytest.fixture
def mesh() -> Iterator[Mesh]:
    with World(seed=3) as world:
        yield Mesh(world)


def test_callers_are_served_in_order_and_one_that_gives_up_leaves_the_queue(mesh: Mesh) -> None:
    callers = [mesh.d, mesh.b, mesh.d, mesh.a]
    tasks = [mesh.queue_up(each) for each in callers]
    with pytest.raises(LockTimeout) as raised:
        mesh.do(mesh.c, mesh.c.node.lock("x", timeout=0).acquire())
    assert raised.value.holder == "d"
    with pytest.raises(LockTimeout, match="after 3 s"):
        mesh.do(mesh.c, mesh.c.node.lock("x", timeout=3).acquire())
    assert mesh.queue() == [*"dbda"]
    for at, caller in enumerate(callers):
        assert [each.done() for each in tasks] == [each <= at for each in range(4)]
        mesh.do(caller, tasks[at].result().release())
        mesh.world.run_for(0.2)
    tokens = [each.result().token for each in tasks]
    assert tokens == sorted(set(tokens)) and not any(each.result().lost.is_set() for each in tasks)


@pytest.mark.slow
def test_a_cancellation_at_any_moment_leaves_no_lock_behind(mesh: Mesh) -> None:
    async def cancel_at_each_moment() -> None:
        async def hold() -> None:
            async with mesh.d.node.lock("x", ttl=600.0):
                await asyncio.sleep(0.002)

        for step in range(1000):
            task = asyncio.create_task(hold())
            await asyncio.sleep(step * 0.001)
            if not task.cancel():
                assert step > 5
                return
            async with mesh.d.node.lock("x", timeout=2.0):
                pass
        raise AssertionError("it never ended")

    mesh.do(mesh.d, cancel_at_each_moment())
    assert mesh.queue() == []


@pytest.mark.slow
def test_a_holder_that_is_cut_off_gives_up_first_and_its_write_is_fenced(mesh: Mesh) -> None:
    lease, second = mesh.queue_up(mesh.d, ttl=3.0).result(), mesh.queue_up(mesh.b)
    noticed = mesh.world.start_in(mesh.d, lease.lost.wait())
    mesh.world.run_for(5.0)
    assert not noticed.done()
    with mesh.world.partition([mesh.d]):
        mesh.world.run_until(noticed.done, within=3.0)
        mesh.world.run_for(0.25)
        assert not second.done()
        mesh.world.run_until(second.done, within=0.5)
    for conditions in {}, {"if_version": 0}:
        with pytest.raises(LeaseLost):
            mesh.do(mesh.d, mesh.d.node.kv("k", timeout=30).put("a", 1, if_held=lease, **conditions))
    assert mesh.do(mesh.b, mesh.b.node.kv("k").put("a", 2, 0, if_held=second.result()))


def test_after_a_freeze_the_holder_knows_at_once_and_the_waiter_waits_again(mesh: Mesh) -> None:
    lease, waiter = mesh.queue_up(mesh.d, ttl=2.0).result(), mesh.queue_up(mesh.d, ttl=2.0)
    other = mesh.queue_up(mesh.b)
    with mesh.d.pause():
        mesh.world.run_until(other.done, within=3.0)
        assert lease.lost.is_set()  # no timer of its node has run
    mesh.world.run_for(3.0)
    assert not waiter.done() and mesh.queue() == ["b", "d"]
    mesh.do(mesh.b, other.result().release())
    mesh.world.run_until(waiter.done, within=0.5)
    assert waiter.result().token > other.result().token


@pytest.mark.slow
def test_the_next_leader_takes_over_at_a_stop_at_once_and_at_a_death_within_the_time_to_live(mesh: Mesh) -> None:
    (leader,) = [mesh.world.named(it.name) for it in mesh.do(mesh.d, mesh.d.node.voters.list()) if it.leader]
    first = mesh.queue_up(mesh.d, ttl=600.0).result()
    second, third = mesh.queue_up(leader, ttl=6.0), mesh.queue_up(mesh.b if leader is mesh.a else mesh.a)

    async def wait_until_closed() -> None:
        with pytest.raises(Closed):
            await mesh.d.node.lock("x").acquire()

    waiting = mesh.world.start_in(mesh.d, wait_until_closed())
    mesh.world.run_for(0.2)
    mesh.d.begin_stop()
    mesh.world.run_until(lambda: second.done() and waiting.done(), within=1.0)
    assert first.lost.is_set()
    leader.kill()
    mesh.world.run_until(third.done, within=6.2)


@pytest.mark.slow
def test_a_client_keeps_its_lock_and_watch_and_writes_once_when_its_member_dies(mesh: Mesh) -> None:
    ann, seen = mesh.client(mesh.d), []
    lease = mesh.queue_up(ann, ttl=3.0).result()

    async def count() -> None:
        kv, version = ann.node.kv("k"), 0
        watch = kv.watch()
        for number in range(30):
            version = await kv.put("n", number, if_version=version)
            seen.append((await anext(watch)).value)

    counting = mesh.world.start_in(ann, count())
    mesh.world.run_until(lambda: len(seen) >= 5)
    mesh.world.run_for(0.003)
    mesh.d.kill()
    mesh.world.run_for(6.0)
    counting.result()
    assert seen == [*range(30)] and not lease.lost.is_set()
    mesh.do(ann, ann.node.stop())
    assert mesh.queue() == []


@pytest.mark.slow
def test_without_a_majority_each_call_names_the_missing_voters(mesh: Mesh) -> None:
    node = mesh.c.node
    mesh.do(mesh.c, node.kv("k").put("a", 1))
    mesh.world.run_for(0.5)  # so that c has applied it
    mesh.a.kill()
    mesh.b.kill()

    async def try_all() -> list[Any]:
        kv = node.kv("k")
        calls = [kv.get("a"), kv.put("a", 2), kv.list(), anext(kv.watch()), anext(kv.watch(after=2))]
        async with asyncio.timeout(7.5):
            return await asyncio.gather(*calls, node.lock("x").acquire(), return_exceptions=True)

    errors = mesh.do(mesh.c, try_all())
    assert [isinstance(each, NoQuorum) and sorted(each.missing) for each in errors] == [["a", "b"]] * 6
    assert mesh.do(mesh.c, node.kv("k").get("a", stale=True)) == 1


@pytest.mark.slow
def test_large_lists_and_slow_watches_are_whole(mesh: Mesh) -> None:
    async def use() -> None:
        kv, keys = mesh.a.node.kv("k"), [f"{each:04}" for each in range(1200)]
        watch = kv.watch()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(watch), 0.1)
        for at in range(0, 1200, 100):
            version = await kv.transaction(put=dict.fromkeys(keys[at : at + 100]))
        listed = await kv.list()
        assert ([*listed], listed.version) == (keys, version)
        part = await kv.list("0", limit=2, start_after="0005")
        assert ([*part], part.has_more) == (["0006", "0007"], True)
        assert [(await anext(watch)).key for _ in keys] == keys and watch.version == version
        assert await kv.get("0000", "absent") is None and await mesh.a.node.kv("k0").entry("000") is None
        with pytest.raises(VersionMismatch, match="'0001' has version"):
            await kv.transaction(delete=["0000"], if_versions={"new": 0, "0001": 1})

    mesh.do(mesh.a, use())


def test_the_examples_of_the_manual_run(mesh: Mesh) -> None:
    page = (Path(__file__).parents[4] / "docs/guides/consensus.md").read_text(encoding="utf-8")
    names = {"node": mesh.d.node, "deploy": lambda server, token: asyncio.sleep(0)}
    for example in re.findall(r"```python\n(.*?)```", page, re.DOTALL):
        mesh.do(mesh.d, eval(compile(example, "consensus.md", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names))
    assert names["routes"] == {"/shop": "hall"}


@dataclass
class Job:
    name: str
    size: tuple[int, int]


def test_values_come_back_equal_or_are_refused() -> None:
    for value in None, True, 2**63, math.inf, b"\0", {1: [None], "1": {}}:
        assert repr(decode_value("", encode_value(value))) == repr(value)
    assert math.isnan(decode_value("", encode_value([math.nan]))[0])
    assert decode_value("", encode_value(Job("a", (1, 2)), Job), Job) == Job("a", (1, 2))
    for value, wanted in ((1, 2), Any), ({1}, Any), (Job("a", (1, 2)), Any), (2**64, Any), (object(), Any), ("a", int):
        with pytest.raises(ValueRefused, match="Nothing was written"):
            encode_value(value, wanted)
