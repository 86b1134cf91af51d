"""What a mesh of real nodes does when it has nothing to do: counts, so that no machine's speed matters."""

from __future__ import annotations

import pytest

from gossamer.sim import World
from gossamer.sim.checkers.overlay import connected
from tests import inside


def dials(world: World) -> int:
    """Conversations begun so far."""
    network = world.network
    return sum(network.path(a, b).dials for a in network.machines.values() for b in network.machines.values())


def test_a_mesh_above_the_full_one_comes_to_rest() -> None:
    """Whoever was let go by a node with too many links dialled it again at once, was one too many again, and so for
    ever: 160 links a second in a mesh of 30, and no tree for broadcasts that lasted. (Found by bench.sim.)"""
    with World(seed=7) as world:
        nodes = world.spawn(18)
        world.run_for(5.0)
        before = dials(world)
        world.run_for(5.0)
        assert dials(world) == before
        nodes[0].node.counter("n").increment()  # makes its tree
        world.run_for(1.0)
        frames = world.network.frames["sent"]
        nodes[0].node.counter("n").increment()
        world.run_for(0.1)
        pushes = world.network.frames["sent"] - frames
        assert pushes < 6 * len(nodes), "a frame, an ihave or a probe a node, and not one a link"
        assert {each.node.counter("n").value for each in nodes} == {2}


def test_a_start_of_many_at_once_is_no_storm_and_no_flood_of_lines(capfd: pytest.CaptureFixture[str]) -> None:
    """Every hint was dialled, so 50 nodes made 1,800 connections for the 300 they kept; and a node that was let go of
    took that for a failure and dialled again."""
    with World(seed=7) as world:
        nodes = world.spawn(24)
        for _ in range(2):
            for each in nodes:
                each.node.counter("n").increment()
            world.run_for(1.0)
        links = sum(len(each.inside.dialer.links) for each in nodes) // 2
        assert dials(world) < 5 * links
        assert {each.node.counter("n").value for each in nodes} == {48}
    assert len(capfd.readouterr().err.splitlines()) < 100


def test_a_start_of_forty_makes_few_links() -> None:
    count = 40
    with World(seed=7) as world:
        nodes = world.spawn(count)
        world.run_for(0.1)
        assert all(len(each.node.members()) == count for each in nodes)
        world.run_for(2.9)
        assert dials(world) <= 11 * count
        assert connected(world)


@pytest.mark.parametrize("seed", [7, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(3))])
def test_a_start_of_forty_tells_each_member_of_the_others_a_few_times(seed: int) -> None:
    count = 40
    with World(seed=seed) as world:
        world.spawn(count)
        world.run_for(3.0)
        assert world.network.frames["sent"] <= 180 * count
        assert world.network.frames["bytes"] <= 55_000 * count  # 45,000 on average, and 41,000 to 51,000 by seed


@pytest.mark.slow
def test_a_start_of_forty_sends_at_most_48_kb_for_each_member_on_average() -> None:
    """The limit for one seed has to allow for their spread, and so would miss a rise of a tenth."""
    sent = []
    for seed in range(8):
        with World(seed=seed) as world:
            world.spawn(40)
            world.run_for(3.0)
            sent.append(world.network.frames["bytes"] / 40)
    assert sum(sent) / len(sent) <= 48_000


@pytest.mark.slow
def test_a_frozen_member_of_many_is_noticed_within_three_seconds() -> None:
    """Above 32 members each link is probed a third as often."""
    with World(seed=7) as world:
        nodes = world.spawn(36)
        world.run_for(5.0)
        frozen, *others = nodes
        frozen.pause()
        world.run_until(lambda: not any(each.inside.stack.is_present(frozen.node.id) for each in others), within=3.0)


@pytest.mark.slow
def test_the_second_writes_of_many_are_small_already() -> None:
    """Each named all other writers: a node that knew no other log at its first write did not bundle their causes."""
    with World(seed=7) as world:
        nodes = world.spawn(36)
        for _ in range(2):
            world.run_for(1.0)
            for each in nodes:
                each.node.counter("n").increment()
        world.run_for(1.0)
        state = inside.replicas(nodes[0].inside.spaces)["main"].state
        assert state.bytes < 500 * state.frames


@pytest.mark.slow
def test_many_that_write_at_once_send_small_frames_and_several_in_a_message() -> None:
    """Each change named all other writers, 3 KB here, and most frames were a message of their own."""
    count = 40
    with World(seed=7) as world:
        nodes = world.spawn(count)
        for _ in range(6):
            before = dict(world.network.frames)
            for each in nodes:
                each.node.counter("n").increment()
            world.run_for(1.0)
        assert {each.node.counter("n").value for each in nodes} == {6 * count}
        deliveries = count * (count - 1)
        assert world.network.frames["bytes"] - before["bytes"] < 600 * deliveries
        assert world.network.frames["sent"] - before["sent"] < deliveries
        clock = nodes[0].node.space("main").clock
        world.run_for(3.0)
        assert nodes[0].node.space("main").clock == clock, "nodes do not go on writing by themselves"
        nodes[0].node.counter("lone").increment()
        world.run_for(0.015)
        assert all(each.node.counter("lone").value for each in nodes), "a write that comes alone is not gathered"


@pytest.mark.slow
def test_many_that_write_one_after_another_share_commits_and_confirm_at_once() -> None:
    """A question of ``confirm`` that came before its frame hastened the commit before that frame's."""
    count = 40
    with World(seed=7) as world:
        nodes = world.spawn(count)
        world.run_for(3.0)
        before = nodes[0].machine.disk.commits
        for each in nodes[1:]:
            each.node.counter("n").increment()
            world.run_for(1 / count)
        assert nodes[0].machine.disk.commits - before <= 6
        nodes[1].node.counter("n").increment()
        world.run_in(nodes[1], nodes[1].node.space("main").confirm("all"), within=0.1)
