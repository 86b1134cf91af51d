"""``confirm`` counts a member with a disk however long it is away, until it leaves or is retired."""

from __future__ import annotations

from random import Random

import pytest

from gossamer import NotConfirmed
from gossamer.mesh.control.node_requests import Explain, Members, Status
from gossamer.mesh.core.diagnosis import diagnose
from gossamer.sim import SimNode, World

DAY_S = 86_400.0


def confirm(world: World, host: SimNode, level: str) -> None:
    host.node.counter("n").increment()
    world.run_in(host, host.node.space("main").confirm(level, timeout=10.0))


async def remedies(host: SimNode) -> str:
    findings = diagnose(*[await request.answer(host.node) for request in (Status(), Members(), Explain())])
    return "\n".join(f"{finding.text}: {finding.remedy}" for finding in findings)


@pytest.mark.parametrize("seed", range(3))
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
