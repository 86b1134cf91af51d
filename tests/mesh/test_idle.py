"""What idle nodes cost, and that they notice failures nevertheless."""

import pytest

from gossamer import MemberDown, MemberSuspect, Node
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.protocol.facts import LinkLost
from gossamer.sim import World
from tests.mesh.test_hubs import behind_hub
from tests.sim.scenarios.size import idle_cost

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 20))]


def settled(world, default=0, quiet=0):
    nodes = world.spawn(default) + world.spawn(quiet, profile="quiet")
    world.run_for(8.0 + 3 * world.seed.stream("phase").random())  # each seed ends at another point between two probes
    return nodes


def alarms_of(nodes, kinds=(MemberSuspect, MemberDown, LinkLost)):
    alarms = []
    for member in nodes:
        member.node.observe(lambda event: isinstance(event, kinds) and alarms.append(event))
    return alarms


def see_down(watchers, failed):
    names = {member.name for member in failed}
    return all({seen.name for seen in member.node.members() if seen.state == "down"} == names for member in watchers)


@pytest.mark.parametrize(("count", "frames"), [(3, 6), (10, 6), pytest.param(24, 8, marks=pytest.mark.soak)])
def test_idle_traffic_does_not_grow_with_the_members(count, frames):
    """Beyond a full mesh there are shuffles too, and the end with fewer links sets the pace of each."""
    with World(0) as world:
        settled(world, count)
        assert idle_cost(world, 10.0).frames <= frames


@pytest.mark.parametrize(("default", "quiet"), [(0, 5), (1, 4)])
def test_a_link_is_quiet_if_one_of_its_ends_is(default, quiet):
    with World(0) as world:
        settled(world, default, quiet)
        assert idle_cost(world, 60.0).frames <= 0.5


def test_members_behind_a_hub_seldom_ask_about_each_other_and_notice_its_failure():
    with World(0) as world:
        hub, _ = behind_hub(world, [1] * 4)
        world.run_for(8.0)
        assert idle_cost(world, 10.0).frames <= 6.5
        hub.kill()
        _, watcher, *others = world.nodes
        world.run_until(lambda: see_down([watcher], [hub, *others]), within=5.0)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    ("default", "quiet", "within"),
    [
        (10, 0, 3.0),
        (2, 4, 3.3),  # quiet nodes confirm a suspicion too late to shorten it
        (0, 4, 21.0),
        pytest.param(24, 0, 3.0, marks=pytest.mark.soak),
    ],
)
def test_a_node_that_freezes_just_after_it_was_heard_by_all_is_noticed(default, quiet, within, seed):
    with World(seed) as world:
        frozen, *others = settled(world, default, quiet)
        frozen.node.counter("n").increment()
        world.run_for(0.05)
        with frozen.pause():
            world.run_until(lambda: see_down(others, [frozen]), within=within)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_node_that_was_cut_off_misses_all_at_once_and_is_not_believed_when_it_returns(seed):
    with World(seed) as world:
        lonely, *others = settled(world, 10)
        with world.partition([lonely], others):
            world.run_until(lambda: see_down([lonely], others) and see_down(others, [lonely]), within=3.5)
        alarms = alarms_of(others, MemberDown)
        world.run_until(lambda: see_down(world.nodes, []), within=15.0)
        assert alarms == []


@pytest.mark.parametrize("seed", SEEDS)
def test_mixed_profiles_raise_no_alarm_although_a_quiet_node_answers_late(seed):
    with World(seed) as world:
        nodes = settled(world, 3, 2)
        alarms = alarms_of(nodes)
        with world.latency(0.01, least=0.3, between=(nodes[-1], nodes[:-1])):
            world.run_for(40.0)
        assert alarms == []


@pytest.mark.parametrize(("config", "commits"), [(None, 1), (NodeConfig(state=StateConfig(commit_interval_s=10)), 6)])
def test_a_quiet_node_commits_in_groups_unless_a_confirm_waits(config, commits):
    with World(0) as world:
        (member,) = world.spawn(profile="quiet", config=config)
        (sensor,) = settled(world, 1)
        sensor.node.counter("n").increment()
        world.run(sensor.node.space().confirm("all"))
        before = member.machine.disk.commits
        for _ in range(65):
            sensor.node.counter("n").increment()
            world.run_for(1.0)
        assert member.machine.disk.commits - before == commits
        world.run(sensor.node.space().confirm("all", timeout=0.1))
        sensor.kill()
        member.kill()
        member.restart()
        assert member.node.counter("n").value == 66


def test_a_hand_over_does_not_wait_for_the_next_commit_of_a_quiet_keeper():
    with World(0) as world:
        (writer,) = world.spawn(data=None)
        settled(world, quiet=2)
        space = writer.node.space("part", replicas=2)
        world.run(space.ready())
        for _ in range(3):
            space.counter("n").increment()
            world.run_for(1.0)
        world.run(writer.node.stop(), within=2.0)


def test_an_unknown_profile_is_refused():
    with pytest.raises(ValueError, match='"default" or "quiet"'):
        Node(profile="silent")
