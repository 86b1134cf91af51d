"""Leases and their callers through stops, interruptions and outages."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from typing import Any

import pytest

from gossamer import Client, Closed, LeaseLost, Node, NoQuorum
from gossamer.mesh.core.interruptions import give_back, take
from gossamer.mesh.messaging.calls import handlers
from gossamer.sim import World
from tests.mesh.extensions.consensus.test_recipes import Mesh


@pytest.fixture
def mesh() -> Iterator[Mesh]:
    with World(seed=3) as world:
        yield Mesh(world)


@pytest.mark.parametrize(("grace", "expected"), [(30, [False]), (1, [])])
def test_a_stop_waits_for_the_open_block_within_its_grace_and_not_for_a_leader(
    mesh: Mesh, grace: float, expected: list[bool]
) -> None:
    node = mesh.d.node
    were_lost = []

    async def work() -> None:
        with suppress(Closed):
            while True:
                async with node.lock("x") as lease:
                    await asyncio.sleep(3)
                    async with node.lock("inner"):
                        were_lost.append(lease.lost.is_set())

    term = mesh.do(mesh.d, node.leader("x").__aenter__())
    mesh.world.start_in(mesh.d, work())
    mesh.world.run_for(0.2)
    stop = mesh.world.start_in(mesh.d, node.stop(grace))
    mesh.world.run_for(0.2)
    assert term.lost.is_set() and mesh.queue() == ["d"]
    mesh.world.run_for(4)
    assert stop.done() and were_lost == expected and mesh.queue() == []


def test_a_stop_from_inside_a_block_does_not_wait_for_it(mesh: Mesh) -> None:
    async def work() -> None:
        with pytest.raises(LeaseLost, match="has stopped"):
            async with mesh.d.node.lock("x"):
                await asyncio.create_task(mesh.d.node.stop(30))

    mesh.world.run_until(mesh.world.start_in(mesh.d, work()).done, within=3)


@pytest.mark.parametrize("has_run", [False, True])
@pytest.mark.parametrize("interrupted_call", [1, 2])
def test_an_interrupted_blocking_call_leaves_nothing_taken(interrupted_call: int, has_run: bool) -> None:
    taken = []
    calls = 0

    def do(work: Any) -> Any:
        nonlocal calls
        calls += 1
        if calls != interrupted_call or has_run:
            asyncio.run(work())
        if calls == interrupted_call:
            raise KeyboardInterrupt

    async def acquire() -> None:
        taken.append(1)

    async def release(_: object = None) -> None:
        taken.pop()

    with pytest.raises(KeyboardInterrupt):
        take(do, acquire, release)
        give_back(do, release)
    assert not taken


@pytest.mark.parametrize("is_client", [False, True])
def test_a_standby_waits_through_an_outage(mesh: Mesh, is_client: bool) -> None:
    caller = mesh.client(mesh.d) if is_client else mesh.d
    mesh.do(mesh.a, mesh.a.node.leader("x").acquire())
    standby = mesh.world.start_in(caller, caller.node.leader("x").acquire())
    mesh.world.run_for(1)
    with mesh.world.partition(*([host] for host in dict.fromkeys([caller, *mesh.nodes]))):
        mesh.world.run_for(25)
        assert not standby.done()
    mesh.world.run_until(standby.done, within=60)
    assert standby.result().remaining


def test_a_standby_does_not_wait_for_voters_that_were_never_founded_but_a_founding_waits_for_its_members() -> None:
    with World(seed=1) as world:
        (first,) = world.spawn()
        with pytest.raises(NoQuorum, match="none yet"):
            world.run_in(first, first.node.leader("x").acquire())
        founding = world.start_in(first, first.node.voters.found("n1", "n2"))
        world.run_for(10)
        world.spawn()
        world.run_until(founding.done, within=10)
        founding.result()


def test_a_client_renews_at_another_member_before_its_command_would_be_ended(mesh: Mesh) -> None:
    client = mesh.client(mesh.d)
    term = mesh.do(client, client.node.leader("x").acquire())
    mesh.world.run_for(3.2)
    mesh.d.crash()

    async def least_remaining() -> float:
        return min([await asyncio.sleep(0.1, term.remaining) for _ in range(80)])

    assert mesh.do(client, least_remaining()) > 2


def test_watches_use_up_no_handlers(mesh: Mesh, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handlers, "OF_ONE_PEER_MAX", 4)
    mesh.a.node.on("echo")(lambda request: request.body)

    async def first_change() -> Any:
        return (await anext(mesh.d.node.kv("k").watch())).value

    watches = [mesh.world.start_in(mesh.d, first_change()) for _ in range(30)]
    mesh.world.run_for(7)
    assert mesh.do(mesh.d, mesh.d.node.request("a", "echo", 1)) == 1
    mesh.do(mesh.a, mesh.a.node.kv("k").put("key", 2))
    mesh.world.run_for(1)
    assert [watch.result() for watch in watches] == [2] * 30


def test_a_blocking_client_writes_with_the_lease_of_another_one(tmp_path) -> None:
    with Node("ann", data=tmp_path, listen="127.0.0.1:0", discovery=False) as node:
        node.voters.found("ann")
        with Client(node.addresses) as holder, Client(node.addresses) as writer:
            with holder.lock("deploy") as lease:
                writer.kv("main").put("step", 1, if_held=lease)
            with pytest.raises(LeaseLost):
                writer.kv("main").put("step", 2, if_held=lease)


@pytest.mark.parametrize("is_client", [False, True])
@pytest.mark.parametrize("cause", ["none", "partition", "eviction", "eviction at the exit"])
@pytest.mark.parametrize(("kind", "own_error"), [("lock", None), ("lock", KeyError), ("leader", None)])
def test_the_exit_of_a_lock_reports_a_loss(mesh: Mesh, is_client: bool, cause: str, kind: str, own_error) -> None:
    holder = mesh.client(mesh.d) if is_client else mesh.d
    other = getattr(mesh.a.node, kind)("x")
    leave = asyncio.Event()

    async def hold() -> type | None:
        try:
            async with getattr(holder.node, kind)("x", ttl=5):
                await leave.wait()
                if own_error:
                    raise own_error
        except (LeaseLost, KeyError) as error:
            return type(error)
        return None

    holding = mesh.world.start_in(holder, hold())
    mesh.world.run_for(1)
    token = mesh.do(mesh.a, other.holder()).token
    if cause == "partition":
        with mesh.world.partition([holder], [node for node in mesh.nodes if node is not holder]):
            mesh.world.run_for(6)
    elif cause != "none":
        if cause == "eviction at the exit":
            mesh.world.latency(0.3, between=(mesh.d, mesh.a))  # so the holder learns of it from its release
        mesh.do(mesh.a, other.evict(token))
        mesh.world.run_for(1 if cause == "eviction" else 0)
    mesh.world.run_in(holder, _set(leave))
    mesh.world.run_until(holding.done, within=20)
    assert holding.result() is (own_error or (LeaseLost if kind == "lock" and cause != "none" else None))


async def _set(event: asyncio.Event) -> None:
    event.set()


@pytest.mark.parametrize("is_client", [False, True])
@pytest.mark.parametrize("cause", ["eviction", "stop"])
def test_the_exit_of_a_blocking_lock_reports_a_loss(tmp_path, is_client: bool, cause: str) -> None:
    with Node("ann", data=tmp_path, listen="127.0.0.1:0", discovery=False) as node:
        node.voters.found("ann")
        member = Client(node.addresses) if is_client else nullcontext(node)
        with member as holder, pytest.raises(LeaseLost), holder.lock("deploy") as lease:
            node.lock("deploy").evict(lease.token) if cause == "eviction" else holder.stop()
