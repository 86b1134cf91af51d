"""``confirm`` counts a member with a disk however long it is away, until it leaves or is retired.

A leave is remembered for good, and reaches those that have missed it.
"""

from __future__ import annotations

import os
from random import Random
from typing import Any

import pytest

from gossamer import NotConfirmed
from gossamer.mesh.control.requests.node_requests import Explain, Members, Status
from gossamer.mesh.core.diagnosis import diagnose
from gossamer.mesh.protocol import record, roster
from gossamer.mesh.protocol.effects import Received
from gossamer.mesh.protocol.swim import Swim
from gossamer.sim import SimNode, World

DAY_S = 86_400.0
SEEDS = range(int(os.environ.get("GOSSAMER_SEEDS", "3")))


def confirm(world: World, host: SimNode, level: str) -> None:
    host.node.counter("n").increment()
    world.run_in(host, host.node.space("main").confirm(level, timeout=10.0))


async def remedies(host: SimNode) -> str:
    findings = diagnose(*[await request.answer(host.node) for request in (Status(), Members(), Explain())])
    return "\n".join(f"{finding.text}: {finding.remedy}" for finding in findings)


@pytest.mark.parametrize("seed", SEEDS)
def test_no_absence_lets_a_minority_confirm(seed: int) -> None:
    rng = Random(seed)
    with World(seed=seed, skip_idle=True) as world:
        survivor, *lost = world.spawn(names=["shop", "office", "attic"])
        world.run_for(5.0)
        ids = [host.node.id for host in lost]
        for host in lost:
            host.crash()
        for _ in range(rng.randint(1, 3)):
            world.run_for(rng.choice([8, 15, 400]) * DAY_S)
            if rng.random() < 0.5:
                rng.choice([survivor.crash, survivor.stop])()
                survivor.restart()
                world.run_for(30.0)
        with pytest.raises(NotConfirmed, match="gossamer retire") as raised:
            confirm(world, survivor, rng.choice(["quorum", "all"]))
        assert set(raised.value.missing) == set(ids)
        assert "office" in str(raised.value)
        assert "attic" in str(raised.value)
        report = world.run_in(survivor, remedies(survivor))
        assert "office is down" in report
        assert "counts for confirm() until it returns or is retired" in report

        lost[0].restart()
        world.run_for(60.0)
        confirm(world, survivor, "quorum")
        survivor.node.retire("attic")
        world.run_for(5.0)
        for host in (survivor, lost[0]):
            confirm(world, host, "all")


@pytest.mark.parametrize("days", [0, 30])
def test_a_pod_that_returns_with_a_fresh_directory_is_retired_by_its_name(days: int) -> None:
    with World(seed=1, skip_idle=True) as world:
        server, pod = world.spawn(names=["server", "pod"])
        world.run_for(5.0)
        old_id = pod.node.id
        pod.crash(disk="replaced")
        world.run_for(days * DAY_S + 30.0)
        pod.restart()
        world.run_for(30.0)
        for host in (server, pod):
            with pytest.raises(NotConfirmed, match="gossamer retire") as raised:
                confirm(world, host, "all")
            assert raised.value.missing == (old_id,)
        server.node.retire("pod")
        world.run_for(5.0)
        for host in (server, pod):
            confirm(world, host, "all")


def test_members_that_have_left_or_have_no_disk_stop_counting() -> None:
    with World(seed=1, skip_idle=True) as world:
        server, laptop = world.spawn(2)
        (script,) = world.spawn(1, data=None)
        world.run_for(5.0)
        laptop.stop()
        script.kill()
        world.run_for(70.0)
        confirm(world, server, "all")
        world.run_for(30 * DAY_S)
        confirm(world, server, "all")


def missing(world: World, host: SimNode) -> set[bytes]:
    """The members for which ``confirm("all")`` waits in vain."""
    try:
        confirm(world, host, "all")
    except NotConfirmed as error:
        return set(error.missing)
    return set()


def start(world: World, *hosts: SimNode) -> None:
    for host in hosts:
        host.restart()
    world.run_for(60.0)


def miss_leaves(world: World, days: int, laptop_name: str = "laptop") -> list[SimNode]:
    """Return a server, a laptop and two pods, ``days`` after first the laptop and then the pods have stopped."""
    hosts = world.spawn(names=["server", laptop_name, "pod1", "pod2"])
    world.run_for(10.0)
    for host in hosts[1:]:
        host.stop()
        world.run_for(30.0)
    world.run_for(days * DAY_S)
    return hosts


@pytest.mark.parametrize(("days", "restarts"), [(0, True), (8, False), (400, True)])
def test_a_leave_reaches_a_member_that_has_missed_it(days: int, restarts: bool) -> None:
    with World(seed=1, skip_idle=True) as world:
        server, laptop, *_ = miss_leaves(world, days)
        if restarts:
            server.crash()
            start(world, server)
        start(world, laptop)
        for host in (laptop, server):
            assert not missing(world, host)
            assert {member.name for member in host.node.members()} == {"server", "laptop"}
        server.stop()
        world.run_for(1.0)  # else its leave may still be on its way when the laptop closes its disk
        laptop.stop()
        start(world, laptop)
        assert not missing(world, laptop), "it has stored what it has learnt"


@pytest.mark.parametrize("first", ["server", "laptop"])
def test_a_leave_travels_through_a_newcomer(first: str) -> None:
    with World(seed=1, skip_idle=True) as world:
        server, laptop, *_ = miss_leaves(world, 8)
        if first == "laptop":
            server.stop()
            start(world, laptop)
        (newcomer,) = world.spawn(names=["newcomer"])
        world.run_for(60.0)
        if first == "laptop":
            assert len(missing(world, newcomer)) == 3
            start(world, server)
        else:
            server.stop()
            newcomer.stop()
            start(world, newcomer, laptop)
        assert not missing(world, newcomer)
        assert not missing(world, laptop)


def test_an_old_leave_does_not_end_a_later_run() -> None:
    with World(seed=1, skip_idle=True) as world:
        server, laptop, pod, _ = miss_leaves(world, 8)
        server.stop()
        start(world, laptop, pod)  # neither knows of the pod's leave
        pod_id = pod.node.id
        pod.crash()
        laptop.stop()
        start(world, laptop, server)
        for host in (laptop, server):
            assert missing(world, host) == {pod_id}
        start(world, pod)
        pod.stop()
        world.run_for(30.0)
        for host in (laptop, server):
            assert not missing(world, host)


def test_a_member_that_returns_below_the_incarnation_of_its_leave_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    """As one does that was restored from a backup."""
    monkeypatch.setattr("gossamer.mesh.core.incarnation.StoredIncarnation.update", lambda self, incarnation: None)
    with World(seed=1, skip_idle=True) as world:
        server, _, pod, _ = miss_leaves(world, 8)
        start(world, pod)
        pod_id = pod.node.id
        pod.crash()
        world.run_for(30.0)
        assert missing(world, server) == {pod_id}


def test_a_member_of_the_previous_release_gets_the_departures_and_revives_nobody(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def sign(*arguments: Any, name: str, **options: Any) -> record.MemberRecord:
        with monkeypatch.context() as patch:
            patch.setattr(record, "PROTOCOL_VERSION", record.PROTOCOL_VERSION - (name == "old"))
            return record.sign(*arguments, name=name, **options)

    received = set()
    handle = Swim.handle

    def note(swim: Swim, event: Any, now: int) -> Any:
        if isinstance(event, Received):
            received.add((swim.table.name_of(swim.me), type(event.message).__name__))
        return handle(swim, event, now)

    monkeypatch.setattr(roster, "sign", sign)
    monkeypatch.setattr(Swim, "handle", note)
    with World(seed=1, skip_idle=True) as world:
        server, old, *_ = miss_leaves(world, 8, "old")
        start(world, old)
        (newcomer,) = world.spawn(names=["newcomer"])
        world.run_for(60.0)
        for host in (old, server, newcomer):
            assert not missing(world, host)
        assert {name for name, kind in received if kind == "Departed"} >= {"old", "newcomer"}


@pytest.mark.parametrize("seed", sorted({*SEEDS, 9, 19}))  # in these two, a member returns that has missed a leave
def test_exactly_the_members_count_whose_last_run_has_not_ended_with_a_leave(seed: int) -> None:
    """One member that knows the whole history is always online, but it is not always the same."""
    rng = Random(seed)
    with World(seed=seed, skip_idle=True) as world:
        online = world.spawn(4)
        world.run_for(10.0)
        offline: list[SimNode] = []
        crashed: dict[SimNode, bytes] = {}
        newcomers = iter(["new1", "new2"])
        for _ in range(12):
            step = rng.choice(["stop", "stop", "crash", "return", "return", "wait", "wait", "restart", "join"])
            host = rng.choice(online)
            if step in ("stop", "crash") and len(online) > 1:
                online.remove(host)
                offline.append(host)
                if step == "crash":
                    crashed[host] = host.node.id
                (host.crash if step == "crash" else host.stop)()
            elif step == "return" and offline:
                host = offline.pop(rng.randrange(len(offline)))
                crashed.pop(host, None)
                online.append(host)
                host.restart()
            elif step == "wait":
                world.run_for(rng.choice([1, 8, 15, 400]) * DAY_S)
            elif step == "restart":
                rng.choice([host.crash, host.stop])()
                host.restart()
            elif step == "join" and (name := next(newcomers, None)):
                online += world.spawn(names=[name])
            world.run_for(60.0)
            # A newcomer learns from reports of the members that the others know only from their disks.
            for host in online:
                missing(world, host)
            for host in online:
                assert missing(world, host) == set(crashed.values()), (step, host)
