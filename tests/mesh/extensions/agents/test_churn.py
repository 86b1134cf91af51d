"""The directory of agents while nodes are replaced."""

from __future__ import annotations

from contextlib import nullcontext
from typing import Any

import pytest

from gossamer import Agent
from gossamer.mesh.extensions.agents import directory
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.sim.node import SimNode
from gossamer.sim.world import World
from tests.inside import replicas
from tests.sim.scenarios.size import living, load, worker

ROUND_S = 1.0


@pytest.fixture
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    """A few replacements and seconds are enough for a new generation."""
    for name, value in {"DEPARTED_LOGS_MIN": 3, "PRUNE_EVERY_S": ROUND_S, "ABSENT_S": 1.5 * ROUND_S}.items():
        monkeypatch.setattr(directory, name, value)


def callable_at(node: SimNode) -> set[str]:
    return {each.name for each in node.node.agents() if each.is_callable}


def held(node: SimNode) -> tuple[int, int]:
    """The logs of the directory on ``node``, and their bytes."""
    spaces = [each for each in replicas(node.inside.spaces).values() if each.title == directory.SPACE]
    logs = [log for each in spaces for log in each.logs.values() if log.head.seq]
    return len(logs), sum(each.bytes for each in logs) + sum(each.state.base.size for each in spaces)


def come_and_go(world: World, count: int, stay: list[SimNode]) -> None:
    """Nodes join, and stop or are killed. The agents of those that ``stay`` are listed all the time."""
    names = {each.name for each in stay}
    for number in range(count):
        (pod,) = world.spawn()
        for end in (pod.begin_stop, pod.kill)[number % 2], lambda: None:
            for _ in range(10):
                world.run_for(0.02)
                assert all(names <= callable_at(each) for each in stay)
            end()


def check_a_join_follows_the_live_members(world: World, nodes: int, replaced: int) -> None:
    stay = world.spawn(nodes)
    world.run_for(3.0)
    _, at_first = held(stay[0])
    finish = load(world, stay, calls=40, tasks=0, seconds=0.4 * replaced, by_name=True)
    come_and_go(world, replaced, stay)
    assert not finish()
    world.run_for(directory.ABSENT_S + 2 * directory.PRUNE_EVERY_S)
    (new,) = world.spawn()
    world.run_for(1.0)
    logs_max = nodes + max(nodes, directory.DEPARTED_LOGS_MIN)
    assert logs_max < nodes + replaced
    for each in living(world):
        logs, size = held(each)
        assert logs <= logs_max and size <= 2 * logs_max * at_first / nodes
        assert callable_at(each) == {each.name for each in (*stay, new)}


@pytest.mark.parametrize("invited", [False, True])
def test_a_new_node_fetches_the_agents_of_live_members_and_few_others(small: None, invited: bool) -> None:
    def program(name: str, **options: Any) -> Any:
        return worker(name, **({"secret": None} if invited else {}), **options)

    with World(0, program=program, invited=invited) as world:
        check_a_join_follows_the_live_members(world, nodes=3, replaced=8)


@pytest.mark.soak
@pytest.mark.timeout(0)
def test_so_it_is_with_the_real_limits() -> None:
    with World(0, program=worker, share=[worker.__module__]) as world:
        check_a_join_follows_the_live_members(world, nodes=20, replaced=70)


def test_nodes_that_were_away_write_their_records_to_the_new_generation(small: None) -> None:
    with World(0, program=worker, share=[worker.__module__]) as world:
        *stay, cut, crashed = world.spawn(4)
        world.run_for(1.0)
        first = stay[0].node.space(directory.SPACE)
        crashed.kill()
        with world.partition([cut], [each for each in world.nodes if each is not cut]):
            come_and_go(world, 4, stay)
            world.run_until(lambda: stay[0].node.space(directory.SPACE) is not first, within=10.0)
        crashed.restart()
        world.run_for(5.0)
        world.spawn()
        world.run_for(1.0)
        assert all(callable_at(each) == {it.name for it in living(world)} for each in living(world))


def test_a_record_that_is_not_written_again_expires(small: None) -> None:
    with World(0, program=worker, share=[worker.__module__]) as world:
        one, other = world.spawn(2)
        world.run_for(1.0)
        seen: list[set[str]] = []

        async def watch() -> None:
            async for _ in AgentsExtension.of(one.node).host.directory.changes():
                seen.append(callable_at(one))

        async def withdraw() -> None:
            AgentsExtension.of(other.node).host.directory.publish([])

        world.start_in(one, watch())
        with world.partition([one], [other]):
            world.run_in(one, AgentsExtension.of(one.node).context.renew_space(directory.SPACE))
            world.run_in(other, withdraw())
            world.run_for(0.1)
        assert seen[-1] == {one.name, other.name}
        world.run_until(lambda: seen[-1] == {one.name}, within=10.0)
        assert one.inside.stack.is_present(other.node.id)
        assert not one.inside.facts.counts["space.removed"]


def test_a_node_that_stops_removes_its_record_from_the_new_generation() -> None:
    with World(0, program=worker, share=[worker.__module__]) as world:
        one, other = world.spawn(2)
        world.run_for(1.0)
        world.run_in(one, AgentsExtension.of(one.node).context.renew_space(directory.SPACE))
        world.run_until(lambda: len(one.node.space(directory.SPACE).live_keys()) == 2, within=1.0)
        other.stop()
        world.run_until(lambda: one.node.space(directory.SPACE).live_keys() == [str(one.node.id)], within=1.0)


@pytest.mark.parametrize("fails_s", [0.0, 3.0, 20.0])
@pytest.mark.parametrize("change", ["add", "restart without it", "restore without it"])
def test_the_directory_shows_what_runs_after_a_crash_or_a_failing_disk(change: str, fails_s: float) -> None:
    with World(0) as world:
        caller, host = world.spawn(2)
        world.run_for(2.0)
        backup = host.machine.disk.copy()
        if change != "add":
            host.node.add(Agent("a"))
            world.run_for(1.0)
            assert callable_at(caller) == {"a"}
            host.kill()
            if change == "restore without it":
                host.machine.disk.restore(backup)
            host.restart()
        with host.failing_disk() if fails_s else nullcontext():
            if change == "add":
                host.node.add(Agent("a"))
            world.run_for(fails_s)
        world.run_for(15.0 + 2 * fails_s)  # the disk is tried again after growing pauses
        assert callable_at(caller) == ({"a"} if change == "add" else set())


def test_a_name_is_not_ambiguous_for_the_killed_runs_of_a_node_without_a_disk() -> None:
    with World(0) as world:
        (sender,), (pod,) = world.spawn(1), world.spawn(names=["pod"], data=None)
        for end in (pod.kill, pod.restart, pod.kill):
            world.run_for(2.0)
            end()
        world.run_for(2.0)
        world.run_in(sender, sender.node.send("pod", "job", durable=True))
        pod.restart()
        got = []
        pod.node.on_message(got.append)
        world.run_for(120.0)
        assert len(got) == 1
