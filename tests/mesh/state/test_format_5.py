"""A mesh with members of 0.5: when writes are packed, and how such a member gets those that are."""

from random import Random

import pytest

from crdt.engine import conversion
from gossamer import NodeConfig, StateConfig
from gossamer.sim import World, converged
from mesh.protocol.facts import PeerMisbehaved, StateDiverged
from mesh.state.base import records
from mesh.trust.statements import Privacy
from sim.extensions.namespaces.scenarios.private import grant, sign
from tests import inside
from tests.mesh.state.previous_release import Sale, damage, formats_in, sales_in, some_sales
from tests.mesh.state.previous_release import old_names as old_names

pytestmark = pytest.mark.usefixtures("small_blocks", "old_names")

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 200))]
EAGER = NodeConfig(state=StateConfig(fold_frames=8, fold_bytes=512, durable_every_s=0.5, absent_log_bytes_max=4096))
LAZY = NodeConfig()


def state_of(host, name="main"):
    return inside.replica(host.node.space(name)).state


def packs(world, host):
    """Add a record, and return whether its change is packed."""
    before = state_of(host).own.last_packed
    sales_in(host.node.space()).add(Sale("a", 1))
    is_packed = state_of(host).own.last_packed > before
    world.run_for(0.1)
    return is_packed


def loaded(world, config, count=60, **options):
    (new,) = world.spawn(names=["new"], config=config, **options)
    world.run_for(11)
    sales_in(new.node.space()).update(some_sales(range(count)))
    assert state_of(new).own.last_packed
    world.run_for(3)
    return new


def have_same(*spaces):
    return lambda: len({space.digest() for space in spaces}) == 1


# -- when writes are packed --------------------------------------------------------------------------------------------


@pytest.mark.parametrize("remedy", ["upgrade", "retire"])
def test_nothing_is_packed_until_the_last_member_of_the_previous_release_has_gone(world, old_names, remedy):
    new, old = world.spawn(names=["new", "old"])
    world.run_for(5)
    assert not packs(world, new)
    old.stop()
    new.stop()
    new.restart()
    assert not packs(world, new)
    world.run_for(30)
    assert not packs(world, new)
    if remedy == "upgrade":
        old_names.clear()
        old.restart()
    else:
        new.node.retire("old")
    world.run_for(5)
    assert packs(world, new)
    new.stop()
    new.restart()
    assert packs(world, new)


def test_an_upgraded_node_packs_nothing_before_it_has_seen_its_members(world, old_names, monkeypatch):
    with monkeypatch.context() as before:
        before.setattr("mesh.state.members.older.OlderMembers.update", lambda self, known: [])
        hosts = world.spawn(names=["old", "old-2"])
        world.run_for(5)
        for host in hosts:
            host.stop()
    old_names.clear()
    hosts[0].restart()
    assert not packs(world, hosts[0])
    hosts[1].restart()
    world.run_for(5)
    assert packs(world, hosts[0])


def test_a_first_node_packs_at_once(world):
    (new,) = world.spawn(names=["new"])
    assert packs(world, new)


@pytest.mark.parametrize("member", ["old", "other"])
def test_a_script_packs_only_once_it_knows_the_members(world, member):
    (host,) = world.spawn(names=[member])
    with world.partition([host], ["script"]):
        (script,) = world.spawn(names=["script"], data=None)
        assert not packs(world, script)
    world.run_until(converged, within=60)
    world.run_for(1)
    assert packs(world, script) == (member == "other")


# -- a member that comes later -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize(("config", "count"), [(LAZY, 2), (LAZY, 60), (EAGER, 60)], ids=["small", "log", "blocks"])
def test_a_late_member_gets_a_packed_load_and_forces_no_compaction(world, config, count, is_restarted):
    new = loaded(world, config, count)
    assert formats_in(new.node.space()) == ({6} if config is EAGER else set())
    if is_restarted:
        new.crash()
        new.restart()
    signature = state_of(new).base.signature
    (old,) = world.spawn(names=["old"])
    world.run_until(converged, within=5)
    assert dict(sales_in(old.node.space()).items()) == some_sales(range(count))
    assert state_of(new).base.signature == signature

    sales_in(old.node.space())["s0"] = Sale("old", 1)
    assert not packs(world, new)
    world.run_until(converged, within=1)
    world.run_for(150)
    assert state_of(new).base.converted is None and not state_of(new).base.blocks.has_pins


def test_a_member_that_has_only_received_packed_frames_does_not_pass_them_on(world):
    new = loaded(world, LAZY)
    (relay,) = world.spawn(names=["relay"])
    world.run_until(converged)
    new.crash()
    (old,) = world.spawn(names=["old"])
    world.run_until(have_same(old.node.space(), relay.node.space()), within=10)


@pytest.mark.parametrize("seed", SEEDS)
def test_both_releases_converge_whatever_was_written_apart(seed):
    rng = Random(seed)
    with World(seed=seed) as world:
        config = rng.choice([LAZY, EAGER])
        expected = {}
        facts = []

        def write(hosts):
            for _ in range(rng.randint(5, 15)):
                host = rng.choice(hosts)
                sales = sales_in(host.node.space())
                added = {f"{host.name} {rng.getrandbits(32)}": Sale("a", n) for n in range(rng.choice([1, 3, 20]))}
                sales.update(added)
                expected.update(added)
                if rng.random() < 0.5:
                    id = rng.choice(sorted(id for id in expected if id.startswith(f"{host.name} ")))
                    del sales[id], expected[id]
                world.run(host.node.space().flush())
                world.run_for(rng.choice([0.001, 0.05, 0.5]))

        with world.partition(["new", "new-2"], ["old", "old-2"]):
            hosts = world.spawn(names=["new", "new-2", "old", "old-2"], config=config)
            world.run_for(12)
            write(hosts[:1])
            assert state_of(hosts[0]).own.last_packed
            write(hosts)
        for host in hosts:
            host.node.observe(facts.append)
        for _ in range(4):
            write(hosts)
            victim = rng.choice(hosts)
            if rng.random() < 0.5:
                victim.crash()
                victim.restart()
        world.run_until(converged, within=120)
        for host in hosts:
            assert dict(sales_in(host.node.space()).items()) == expected
        assert not [fact for fact in facts if isinstance(fact, PeerMisbehaved | StateDiverged)]


@pytest.mark.parametrize("replicas", [None, 2], ids=["pushed", "partial"])
def test_a_frame_that_was_packed_in_ignorance_is_not_pushed(world, replicas, monkeypatch):
    """A large mesh learns of a new member with a delay."""
    new, old = world.spawn(names=["new", "old"])
    world.run_for(5)
    ours = new.node.space("shop", replicas=replicas)
    sales_in(ours).update(some_sales(range(3)))
    world.run_for(5)
    theirs = old.node.space("shop")
    world.run_until(have_same(ours, theirs))
    monkeypatch.setattr(inside.doc(ours), "may_pack", lambda: True)
    for number in range(3, 9):
        sales_in(ours).update(some_sales([number]))
        ours.counter("sold").increment()
        world.run_in(new, ours.confirm("all", 10))
    assert state_of(new, "shop").own.last_packed
    assert have_same(ours, theirs)()


@pytest.mark.parametrize("config", [LAZY, EAGER], ids=["log", "blocks"])
def test_a_node_without_a_disk_hands_a_partial_space_over(world, config):
    (new,) = world.spawn(names=["new"], config=config, data=None)
    world.run_for(11)
    sales_in(new.node.space("shop", replicas=1)).update(some_sales(range(60)))
    assert state_of(new, "shop").own.last_packed
    world.run_for(3)
    (old,) = world.spawn(names=["old"])
    world.run_in(new, new.node.wait_for_members(2))
    new.stop()
    world.run_in(old, old.node.space("shop").ready())
    assert dict(sales_in(old.node.space("shop")).items()) == some_sales(range(60))


def test_a_private_space_arrives():
    with World(seed=1, invited=True) as world:
        (new,) = world.spawn(names=["new"])
        world.run_for(11)
        sign(world, new, grant("new"), grant("old"), Privacy("hr"))
        ours = new.node.namespace("hr").space("staff")
        sales_in(ours).update(some_sales(range(60)))
        assert inside.replica(ours).state.own.last_packed
        (old,) = world.spawn(names=["old"])
        world.run_for(5)
        world.run_until(have_same(ours, old.node.namespace("hr").space("staff")), within=10)


def test_damaged_blocks_are_repaired_in_format_5(world):
    new = loaded(world, EAGER)
    (old,) = world.spawn(names=["old"])
    world.run_until(converged)
    world.run_for(150)
    old.stop()
    damage(old, records.BLOCKS, 3)
    old.restart()
    world.run_for(10)
    assert dict(sales_in(old.node.space()).items()) == some_sales(range(60))
    assert have_same(old.node.space(), new.node.space())()


@pytest.mark.parametrize("config", [LAZY, EAGER], ids=["frame", "block"])
def test_damage_at_the_source_does_not_keep_a_late_member_waiting(world, config):
    new = loaded(world, config)
    damage(new, records.FRAMES if config is LAZY else records.BLOCKS, 1)
    (old,) = world.spawn(names=["old"])
    world.run_until(lambda: old.node.space().clock == new.node.space().clock, within=30)
    assert len(sales_in(old.node.space())) == len(sales_in(new.node.space())) > 40


def test_a_block_is_converted_once_for_members_that_follow_each_other(world, monkeypatch):
    new = loaded(world, EAGER, count=200)
    sources = []

    def converted(raw, format, converted=conversion.converted):
        sources.append(raw)
        return converted(raw, format)

    monkeypatch.setattr(conversion, "converted", converted)
    (old,) = world.spawn(names=["old"])
    world.run_until(converged)
    first = state_of(new).base.converted
    old.crash()
    monkeypatch.setattr(inside.doc(new.node.space()), "may_pack", lambda: True)
    sales_in(new.node.space()).update(some_sales([200]))
    old.restart()
    world.run_until(converged)
    assert state_of(new).base.converted not in (None, first)
    assert len(sources) == len(set(sources)) > 20
