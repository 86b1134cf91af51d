"""Sites behind NAT, whose members reach each other and one public member."""

import pytest

from sim import World
from tests.sim.test_size import SPARSE


def behind_hub(world, sizes, **options):
    (hub,) = world.spawn(names=["hub"], discovery=False, **options)
    sites = [[f"site{site}-{number}" for number in range(size)] for site, size in enumerate(sizes)]
    nat = world.partition(*sites)
    for names in sites:
        world.spawn(names=names, bootstrap=hub.node.addresses[0], discovery=False, **options)
        world.run_for(0.1)
    return hub, nat


def check_writes_arrive(world, times):
    for number in range(times):
        writer = world.nodes[number % len(world.nodes)].node
        writer.counter("n").increment()
        world.run_for(1.0)
        assert [each.name for each in world.nodes if each.node.counter("n").value != writer.counter("n").value] == []


def links(member):
    return sum(bool(each.rtt_ms) for each in member.node.members())


@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.soak) for each in range(1, 10))])
@pytest.mark.parametrize("sizes", [[1] * 8, [3, 2, 2, 1, 1, 1]], ids=["devices", "sites"])
def test_a_hub_serves_all_that_need_it_and_only_for_so_long(sizes, seed):
    with World(seed) as world:
        hub, nat = behind_hub(world, sizes, config=SPARSE)
        world.run_for(20.0)
        check_writes_arrive(world, 12)
        hub.kill()
        world.run_for(2.0)
        hub.restart()
        world.run_for(25.0)
        check_writes_arrive(world, 3)
        nat.remove()
        world.run_for(20.0)
        check_writes_arrive(world, 3)
        assert links(hub) <= SPARSE.stack.hyparview.links_max


@pytest.mark.soak
def test_a_write_reaches_200_members_behind_one_hub_in_a_second():
    with World(0) as world:
        behind_hub(world, [1] * 200)
        world.run_for(5.0)
        check_writes_arrive(world, 5)
