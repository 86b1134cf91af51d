"""Tokens, leases and watches when a person restores, recovers, chooses or evicts, and when all nodes stop."""

from __future__ import annotations

import os
from collections.abc import Iterator
from functools import partial

import pytest

from gossamer import Compacted, ConsensusRefused, LeaseLost, Node, NoQuorum
from gossamer.sim import World
from tests import inside
from tests.mesh.extensions.consensus.test_recipes import Mesh


@pytest.fixture
def mesh() -> Iterator[Mesh]:
    with World(seed=1) as world:
        yield Mesh(world)


@pytest.mark.slow
def test_a_restored_majority_ends_watches_and_a_forced_recovery_ends_leases(mesh: Mesh) -> None:
    voters, kv = mesh.nodes[:3], mesh.d.node.kv("k", timeout=30)
    backups = [each.machine.disk.copy() for each in voters]

    async def follow() -> None:
        with pytest.raises(Compacted, match="ahead"):
            await anext(kv.watch(after=await kv.put("a", 1)))

    old = mesh.queue_up(mesh.d, ttl=600.0).result()
    watching = mesh.world.start_in(mesh.d, follow())
    mesh.world.run_for(0.2)
    for each, backup in zip(voters, backups, strict=True):
        each.crash()
        each.machine.disk.restore(backup)
    for each in voters:
        each.restart()
    mesh.world.run_until(watching.done, within=15.0)
    watching.result()
    mesh.do(mesh.d, mesh.d.node.voters.recover(force=True))
    mesh.world.run_until(old.lost.is_set, within=2.0)
    with pytest.raises(LeaseLost, match="nothing was written"):
        mesh.do(mesh.d, kv.put("a", 2, if_held=old))
    assert mesh.queue_up(mesh.d).result().token > old.token
    assert [each.problem for each in mesh.do(mesh.d, mesh.d.node.voters.list())] == [""] * 3


@pytest.mark.slow
@pytest.mark.parametrize("apart_s", [0.3, 1.2])  # after two seconds it counts as down
def test_a_recovery_keeps_a_voter_that_is_cut_off_for_a_moment(mesh: Mesh, apart_s: float) -> None:
    with mesh.world.partition([mesh.c], [mesh.a, mesh.b, mesh.d]):
        recovery = mesh.world.start_in(mesh.d, mesh.d.node.voters.recover(force=True))
        mesh.world.run_for(apart_s)
    mesh.world.run_until(recovery.done, within=30.0)
    recovery.result()
    assert [each.name for each in mesh.do(mesh.d, mesh.d.node.voters.list())] == ["a", "b", "c"]


@pytest.mark.slow
def test_a_recovery_that_has_missed_an_earlier_one_gives_greater_versions(mesh: Mesh) -> None:
    versions = []
    for each in mesh.nodes:
        each.kill()
    for each in mesh.a, mesh.b:
        each.restart()
        mesh.world.run_for(2.0)
        mesh.do(each, each.node.voters.recover())
        versions.append(mesh.do(each, each.node.kv("k").put("a", 1)))
        each.kill()
    assert versions[0] < versions[1] < 2**63


def test_a_lease_ends_only_by_its_own_voters_and_process(mesh: Mesh, monkeypatch: pytest.MonkeyPatch) -> None:
    (apart,) = mesh.world.spawn(names=["e"], program=partial(Node, secret="the secret of another mesh"))
    mesh.do(apart, apart.node.voters.found("e"))
    lease = mesh.queue_up(mesh.d, ttl=600.0).result()
    with pytest.raises(ConsensusRefused, match="another mesh"):
        mesh.do(apart, apart.node.kv("k").put("a", 1, if_held=lease))
    with monkeypatch.context() as forked:
        forked.setattr(os, "getpid", lambda: -1)
        mesh.do(mesh.d, lease.release())
    assert mesh.do(mesh.b, mesh.b.node.kv("k").put("a", 1, if_held=lease))
    monkeypatch.setattr(inside.renewal_wake(lease), "set", lambda: None)  # only the write can notice the eviction
    mesh.do(mesh.a, mesh.a.node.lock("x").evict(lease.token))
    with pytest.raises(LeaseLost, match="eviction"):
        mesh.do(mesh.b, mesh.b.node.kv("k").put("a", 2, if_held=lease))
    assert lease.lost.is_set()


def test_voters_with_full_disks_are_not_lost(mesh: Mesh) -> None:
    for each in mesh.a, mesh.b:
        each.failing_disk()
    with pytest.raises(NoQuorum):
        mesh.do(mesh.d, mesh.d.node.kv("k", timeout=3).put("a", 1))
    with pytest.raises(ConsensusRefused, match=r"majority.*answers.*write.*disk"):
        mesh.do(mesh.d, mesh.d.node.voters.recover())


@pytest.mark.slow
@pytest.mark.parametrize("full", ["newest", "older"])
def test_a_recovery_that_meets_a_full_disk_is_finished_with_the_newest_log(mesh: Mesh, full: str) -> None:
    newest, older = mesh.c, mesh.d
    mesh.do(older, older.node.voters.add("d"))
    older.kill()
    mesh.do(newest, newest.node.kv("k").put("a", 1))
    mesh.a.kill()
    mesh.b.kill()
    older.restart()
    mesh.world.run_for(2.0)
    voters = older.node.voters
    with (newest if full == "newest" else older).failing_disk():
        # Another member does not remember the first attempt.
        for caller in older, newest if full == "newest" else older:
            with pytest.raises(NoQuorum, match=r"may still take effect.*`gossamer voters add d`"):
                mesh.do(caller, caller.node.voters.recover(timeout=1.0))
        assert {each.name: each.problem for each in mesh.do(older, voters.list())}["c"] == (
            "cannot write to its disk" if full == "newest" else ""
        )
    mesh.do(older, voters.recover())
    assert {each.name: each.problem for each in mesh.do(older, voters.list())} == {"c": "", "d": ""}
    assert mesh.do(older, older.node.kv("k").get("a")) == 1


def test_an_evicted_client_learns_of_it_before_its_next_renewal(mesh: Mesh) -> None:
    lease, waiter = mesh.queue_up(mesh.client(mesh.d), ttl=600.0).result(), mesh.queue_up(mesh.b)
    assert [mesh.do(mesh.a, mesh.a.node.lock("x").evict(lease.token)) for _ in range(2)] == [True, False]
    mesh.world.run_until(lambda: waiter.done() and lease.lost.is_set(), within=1.0)
    mesh.do(mesh.b, waiter.result().release())
    with pytest.raises(LeaseLost, match="was released"):
        mesh.do(mesh.b, mesh.b.node.kv("k").put("a", 1, if_held=waiter.result()))


@pytest.mark.slow
def test_a_waiter_that_was_cut_off_leaves_the_queue_soon_after_the_heal(mesh: Mesh) -> None:
    mesh.queue_up(mesh.a)
    cut = mesh.world.start_in(mesh.d, _fails_to_acquire(mesh))
    mesh.world.run_for(0.2)
    with mesh.world.partition([mesh.d]):
        mesh.world.run_for(14.0)
        cut.result()
    mesh.world.run_for(10.0)
    assert mesh.queue() == ["a"]


async def _fails_to_acquire(mesh: Mesh) -> None:
    with pytest.raises(NoQuorum, match=r"^acquiring 'x'"):
        await mesh.d.node.lock("x", ttl=3600.0).acquire()


def test_nodes_that_stop_together_release_their_locks(mesh: Mesh, caplog: pytest.LogCaptureFixture) -> None:
    for each in mesh.nodes:
        mesh.do(each, each.node.lock(each.name, ttl=3600.0).acquire())
    for each in mesh.nodes[:3]:
        each.begin_stop()
    mesh.world.run_until(lambda: not any(each.alive for each in mesh.nodes[:3]), within=10.0)
    assert "lease.not_released" not in caplog.text
    mesh.d.stop()
    assert "lease.not_released lock=d" in caplog.text


@pytest.mark.slow
def test_a_time_to_live_below_a_round_trip_raises(mesh: Mesh) -> None:
    with mesh.world.latency(0.08), pytest.raises(LeaseLost, match="longer ttl"):
        mesh.do(mesh.d, mesh.d.node.lock("x", ttl=0.1).acquire())


@pytest.mark.slow
def test_a_name_means_the_member_that_answers(mesh: Mesh) -> None:
    mesh.c.crash("replaced")
    mesh.c.restart()
    mesh.world.run_until(lambda: len(mesh.d.node.members()) == 5, within=2.0)
    mesh.do(mesh.d, mesh.d.node.voters.replace("c", "c"))
    assert [each.problem for each in mesh.do(mesh.d, mesh.d.node.voters.list())] == [""] * 3


def test_update_copies_its_default_and_a_watch_ahead_of_the_keys_raises(mesh: Mesh) -> None:
    async def use() -> None:
        kv, empty = mesh.a.node.kv("k"), list[int]()
        watch = kv.watch(after=3)
        for key in "abc":
            assert await kv.update(key, lambda old: old.append(1) or old, empty) == [1]
        with pytest.raises(Compacted, match="ahead"):
            await anext(watch)

    mesh.do(mesh.a, use())
