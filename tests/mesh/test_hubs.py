"""Sites behind NAT, whose members reach each other and one public member."""

import pytest

from gossamer.mesh.protocol import hyparview
from gossamer.sim import World
from tests.sim.extensions.test_size import SPARSE
from tests.sim.scenarios.size import living

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 10))]


def behind_hub(world, sizes, **options):
    (hub,) = world.spawn(names=["hub"], discovery=False, **options)
    sites = [[f"site{site}-{number}" for number in range(size)] for site, size in enumerate(sizes)]
    nat = world.partition(*sites)
    for names in sites:
        world.spawn(names=names, bootstrap=hub.node.addresses[0], discovery=False, **options)
        world.run_for(0.1)
    return hub, nat


def check_writes_arrive(world, times):
    members = living(world)
    for number in range(times):
        writer = members[number % len(members)].node
        writer.counter("n").increment()
        world.run_for(1.0)
        assert [each.name for each in members if each.node.counter("n").value != writer.counter("n").value] == []


def links(member):
    return sum(bool(each.rtt_ms) for each in member.node.members())


@pytest.mark.parametrize("seed", SEEDS)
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


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_sites_with_enough_links_of_their_own_stay_connected(seed):
    with World(seed) as world:
        _, nat = behind_hub(world, [4] * 4, config=SPARSE)
        world.run_for(10.0)
        check_writes_arrive(world, 17)
        nat.remove()
        world.run_for(20.0)
        check_writes_arrive(world, 2)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_a_site_outlives_its_only_member_with_a_link_to_the_hub(seed):
    with World(seed) as world:
        hub, _ = behind_hub(world, [1] * 4, config=SPARSE)
        devices = [member.name for member in world.nodes if member is not hub]
        names = [f"mate{number}" for number in range(4)]
        world.partition(devices, ["gateway", *names])
        # The others find each other first, and have enough links when the hub answers them.
        cut = world.partition(["hub"], names)
        options = {"bootstrap": hub.node.addresses[0], "config": SPARSE}
        world.spawn(names=names, **options)
        world.run_for(2.0)
        (gateway,) = world.spawn(names=["gateway"], **options)
        world.run_for(15.0)
        cut.remove()
        world.run_for(15.0)
        gateway.stop()
        world.run_for(5.0)
        check_writes_arrive(world, 2)


@pytest.mark.parametrize("restarts_meanwhile", [0, 2])
def test_a_site_that_restarted_without_an_address_finds_its_hub_after_a_reboot(restarts_meanwhile):
    def restart_in_turn(site):
        for member in site:
            member.stop()
            member.restart(bootstrap=())
            world.run_for(3.0)

    with World(0) as world:
        (hub,) = world.spawn(1, discovery=False, data=None)  # it remembers no member, so it dials none
        site = world.spawn(2, discovery=False, bootstrap=hub.node.addresses[0])
        world.run_for(1.0)
        restart_in_turn(site)
        hub.stop()
        for _ in range(restarts_meanwhile):
            restart_in_turn(site)
        world.run_for(5.0)
        hub.restart()
        world.run_for(31.0)
        check_writes_arrive(world, 3)


def test_a_new_address_replaces_the_remembered_one_once_it_has_answered():
    def remembered_after(bootstrap):
        for given in (bootstrap, ()):
            member.stop()
            member.restart(bootstrap=given)
            world.run_for(1.0)
        rows = [row for row in member.node.explain() if row["kind"] == "candidate" and row["node"] is None]
        return [row["addresses"][0]["address"] for row in rows]

    with World(0) as world:
        member, *hubs = world.spawn(3, discovery=False)
        old, new = (hub.node.addresses[0] for hub in hubs)
        assert remembered_after(old) == [old]
        assert remembered_after("127.0.0.1:1") == [old]
        assert remembered_after(new) == [new]


def test_members_beyond_the_limit_of_dependants_take_turns(monkeypatch):
    monkeypatch.setattr(hyparview, "DEPENDANTS_MAX", 2)
    with World(0) as world:
        hub, _ = behind_hub(world, [1] * 9, config=SPARSE)
        for _ in range(10):
            world.run_for(1.0)
            assert links(hub) <= 2 + SPARSE.stack.hyparview.links_max
        for member in world.nodes:
            member.node.counter("n").increment()
        world.run_until(lambda _: all(member.node.counter("n").value == 10 for member in world.nodes), within=30.0)


@pytest.mark.soak
@pytest.mark.parametrize("sizes", [[7] * 6, [20, 8, 8, 1, 1]])
def test_large_sites_stay_connected_with_the_default_settings(sizes):
    with World(0) as world:
        behind_hub(world, sizes)
        world.run_for(20.0)
        check_writes_arrive(world, len(world.nodes))


@pytest.mark.soak
def test_a_write_reaches_200_members_behind_one_hub_in_a_second():
    with World(0) as world:
        behind_hub(world, [1] * 200)
        world.run_for(5.0)
        check_writes_arrive(world, 5)
