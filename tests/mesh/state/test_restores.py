"""Whole nodes that start from a backup: each write is in the mesh or is returned, and not both."""

from __future__ import annotations

import asyncio
from itertools import product

import pytest

from gossamer import NodeConfig, StateConfig, WritesLost, WritesUndone
from gossamer.sim import SimNode, World
from gossamer.sim.convergence import converged, everybody_sees_everybody
from tests.mesh.state.test_absent_members import BOUND, CONFIG, HELD_BACK, LIMITS, log_bytes


@pytest.fixture
def compacts_early(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a few writes exceed what a restarted node keeps in its log while no member has checked that."""
    monkeypatch.setattr(HELD_BACK, 1)


def write(world: World, member: SimNode, key: str, times: int) -> None:
    for _ in range(times):
        member.node.counter(key).increment()
        world.run_for(0.2)


def reboot(member: SimNode) -> None:
    member.kill()
    member.restart()


def restore(world: World, config: NodeConfig, later: int, replicas: int | None = None) -> list[SimNode]:
    """Back up a running server, let it write ``later`` times, and restore it while the laptop is off."""
    server, laptop = world.spawn(2, config=config)
    server.node.space("main", replicas=replicas)
    world.run_for(2.0)
    write(world, server, "before", 1)
    reboot(server)
    write(world, server, "before", 2)
    world.run_until(converged)
    backup = server.machine.disk.copy()
    write(world, server, "later", later)
    world.run_for(2.0)
    laptop.kill()
    server.kill()
    server.machine.disk.restore(backup)
    server.restart()
    return [server, laptop]


def meet(world: World, laptop: SimNode) -> None:
    laptop.restart()
    world.run_until(everybody_sees_everybody, within=60.0)
    world.run_for(1.0)
    world.run_until(converged, within=8.0)


@pytest.mark.parametrize("replicas", [None, 2])
@pytest.mark.parametrize(
    ("offline", "reboots", "skew_s"), [(2, 2, 0.0), (0, 0, -3600.0), (2, 0, -3600.0), (50, 1, 0.0)]
)
def test_a_backup_of_a_running_node_keeps_the_writes_after_the_restore(world, offline, reboots, skew_s, replicas):
    server, laptop = restore(world, CONFIG, later=12, replicas=replicas)
    server.skew(skew_s)  # a machine without a battery starts in the past
    write(world, server, "offline", offline)
    for _ in range(reboots):
        reboot(server)
        write(world, server, "offline", 1)
    meet(world, laptop)
    assert [server.node.counter(key).value for key in ("before", "later", "offline")] == [3, 12, offline + reboots]
    assert not server.node.space().rejected_writes()


def test_writes_that_a_compacted_history_may_have_are_rejected_and_confirm_raises_even_after_a_restart(world):
    """With a clock in the past, the writes of an earlier run look like unsent ones that were in the backup."""
    server, laptop = restore(world, CONFIG, later=12)
    server.skew(-3600.0)
    write(world, server, "earlier run", 2)
    reboot(server)
    write(world, server, "this run", 1)
    meet(world, laptop)
    reboot(server)
    assert server.node.space().value == {"before": 3, "later": 12, "this run": 1}
    assert [lost.path for lost in server.node.space().rejected_writes()] == [("earlier run",)] * 2
    with pytest.raises(WritesUndone):
        world.run(server.node.space().confirm("all"))
    world.run(server.node.space().confirm("all"))
    reboot(server)
    world.run(server.node.space().confirm("all"))


def test_unsent_writes_in_a_backup_do_not_count_twice(world):
    server, laptop = world.spawn(2, config=CONFIG)
    write(world, server, "n", 1)
    world.run_until(converged)
    laptop.kill()
    reboot(server)
    write(world, server, "n", 2)
    backup = server.machine.disk.copy()
    meet(world, laptop)
    write(world, server, "n", 20)
    world.run_for(2.0)
    laptop.kill()
    server.kill()
    server.machine.disk.restore(backup)
    server.restart()
    write(world, server, "offline", 2)
    meet(world, laptop)
    assert laptop.node.space().value == {"n": 23, "offline": 2}


@pytest.mark.usefixtures("compacts_early")
@pytest.mark.parametrize("replicas", [None, 2])
@pytest.mark.parametrize(
    ("later", "offline", "reboots", "join_inline_bytes"),
    [
        (2, 50, 0, 1 << 20),
        (40, 30, 1, 0),
        *(
            pytest.param(*case, marks=pytest.mark.soak)
            for case in product([1, 12, 21, 24, 27, 30, 70], [30, 60], [0, 1], [0, 1 << 20])
        ),
    ],
)
def test_a_backup_that_has_compacted_its_writes_returns_their_result(
    world, later, offline, reboots, join_inline_bytes, replicas
):
    config = NodeConfig(state=StateConfig(**LIMITS, join_inline_bytes=join_inline_bytes))
    server, laptop = restore(world, config, later, replicas)
    write(world, server, "offline", offline)
    assert log_bytes(server) < 2 * BOUND
    for _ in range(reboots):
        reboot(server)
    meet(world, laptop)
    reboot(server)
    write(world, server, "after", 1)
    world.run_until(converged)
    space = server.node.space()
    assert space.value == laptop.node.space().value == {"before": 3, "later": later, "after": 1}
    with pytest.raises(WritesUndone):
        world.run(space.confirm("all"))
    (lost,) = space.rejected_writes()
    assert (lost.act, lost.fields) == ("snapshot", {"value": {"before": 3, "offline": offline}})
    space.clear_rejected_writes()
    world.run_for(0.2)
    assert not space.rejected_writes()


@pytest.mark.usefixtures("compacts_early")
@pytest.mark.parametrize("after_ms", [1, 3, *(pytest.param(ms / 2, marks=pytest.mark.soak) for ms in range(16))])
def test_a_crash_while_a_folded_backup_starts_over_loses_neither_history(world, after_ms):
    server, laptop = restore(world, CONFIG, later=2)
    write(world, server, "offline", 30)

    def on_event(event: object) -> None:
        if isinstance(event, WritesLost):
            has_started_over.set()

    has_started_over = asyncio.Event()
    server.node.observe(on_event)
    laptop.restart()
    world.run(has_started_over.wait())
    world.run_for(after_ms / 1000)
    server.crash("lost")
    server.restart()
    world.run_for(3.0)
    assert server.node.space().value == laptop.node.space().value == {"before": 3, "later": 2}
    assert [lost.fields["value"]["offline"] for lost in server.node.space().rejected_writes()] == [30]


@pytest.mark.usefixtures("compacts_early")
@pytest.mark.parametrize("invited", [False, True])
def test_a_server_that_reboots_while_the_laptop_is_off_compacts_and_loses_nothing(invited):
    with World(0, invited=invited) as world:
        server, laptop = world.spawn(2, config=CONFIG)
        world.run_until(everybody_sees_everybody)
        write(world, server, "n", 2)
        reboot(server)
        write(world, server, "n", 2)
        laptop.kill()
        for _ in range(2):
            write(world, server, "n", 40)
            assert log_bytes(server) < 2 * BOUND
            reboot(server)
        meet(world, laptop)
        assert laptop.node.counter("n").value == 84
        assert not server.node.space().rejected_writes()
