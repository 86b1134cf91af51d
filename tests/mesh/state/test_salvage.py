"""Blocks that rot: the rest stays in use, no member takes the loss for a deletion, and any member can supply it."""

from contextlib import suppress
from dataclasses import dataclass
from random import Random

import pytest

from gossamer import MeshError, SpaceReadOnly, StorageFault
from gossamer.crdt.core.blocks import position_of
from gossamer.mesh.protocol.facts import PeerMisbehaved, StateDiverged, StateIncomplete
from gossamer.mesh.state.base import records
from gossamer.mesh.state.replica.repair import salvage
from gossamer.sim import World
from tests import inside
from tests.mesh.state.test_large_tables import COMPACTING, CONFIG, SEEDS, Sale, sales_in, some_sales, state_of

pytestmark = pytest.mark.usefixtures("small_blocks")


def heard_in(world):
    """Collects the facts of all nodes, also those of their starts, each with the name of its node."""
    facts = []
    world.on_boot.append(lambda host: host.node.observe(lambda fact: facts.append((host.name, fact))))
    return facts


def reporters(facts, kind):
    return {name for name, fact in facts if isinstance(fact, kind)}


def rot(host, blocks, space):
    keys = {state_of(space).key + block.digest for block in blocks}
    host.machine.disk.rot(10**6, lambda table, key: table != records.BLOCKS or key not in keys)


def rot_sales(host, chosen=slice(0, None, 7), name="main"):
    """Damages some blocks of the table, and returns how many records they had."""
    space = host.node.space(name)
    blocks = state_of(space).base.blocks.maps["sales",][chosen]
    rot(host, blocks, space)
    return sum(block.count for block in blocks)


def find_damage(world, host, name="main"):
    with suppress(StorageFault):
        _ = host.node.space(name).value
    world.run_for(1.0)


def sales_of(host, name="main"):
    return dict(sales_in(host.node.space(name)).items())


def with_sales(world, count, **options):
    hosts = world.spawn(count, config=CONFIG, **options)
    expected = some_sales(range(200))
    sales_in(hosts[0].node.space()).update(expected)
    world.run_for(10.0)
    return hosts, expected


def write_much(world, host, expected, rounds=10):
    for round in range(rounds):
        written = some_sales(range(1000, 1020), cents=round)
        sales_in(host.node.space()).update(written)
        expected |= written
        world.run_for(1.0)


@pytest.mark.parametrize("kept_multiple", [0, salvage.KEPT_MULTIPLE])
@pytest.mark.parametrize("how", ["stop", "crash"])
def test_a_member_that_returns_keeps_and_supplies_what_rotted_meanwhile(how, kept_multiple, monkeypatch):
    monkeypatch.setattr(salvage, "KEPT_MULTIPLE", kept_multiple)
    with World(seed=1) as world:
        (a, b), expected = with_sales(world, 2)
        getattr(b, how)()
        lost = rot_sales(a)
        a.stop()
        a.restart()
        find_damage(world, a)
        assert len(sales_of(a)) == 200 - lost
        write_much(world, a, expected)
        a.stop()
        a.restart()
        b.restart()
        world.run_for(30.0)
        assert sales_of(a) == sales_of(b) == expected
        assert not state_of(a.node.space()).base.holes and not state_of(b.node.space()).base.holes


def test_a_member_that_returns_to_a_quiet_mesh_is_asked():
    with World(seed=1) as world:
        (a, b), expected = with_sales(world, 2)
        b.stop()
        rot_sales(a)
        find_damage(world, a)
        world.run_for(3000.0)
        b.restart()
        world.run_for(5.0)
        assert sales_of(a) == expected


def test_two_members_supply_each_other_and_keep_what_neither_has_for_a_third():
    with World(seed=1) as world:
        (a, b, c), expected = with_sales(world, 3)
        c.stop()
        common = rot_sales(a, slice(8, 10))
        rot_sales(a, slice(0, 8))
        rot_sales(b, slice(8, 20))
        find_damage(world, a)
        find_damage(world, b)
        world.run_for(60.0)
        assert sales_of(a) == sales_of(b) and len(sales_of(a)) == 200 - common
        c.restart()
        world.run_for(60.0)
        assert sales_of(a) == sales_of(b) == sales_of(c) == expected


def test_a_loss_that_stays_is_reported_at_each_start_and_the_logs_stay_bounded(monkeypatch):
    monkeypatch.setattr(salvage, "KEPT_MULTIPLE", 4)
    with World(seed=1) as world:
        facts = heard_in(world)
        (a, b), expected = with_sales(world, 2)
        b.stop()
        lost = rot_sales(a, slice(None))
        find_damage(world, a)
        write_much(world, a, expected, rounds=40)
        assert len(sales_of(a)) == len(expected) - lost == 20
        assert state_of(a.node.space()).bytes < 4 * COMPACTING["absent_log_bytes_max"]
        facts.clear()
        a.stop()
        a.restart()
        (newcomer,) = world.spawn(1, config=CONFIG)
        world.run_for(60.0)
        assert sales_of(newcomer) == sales_of(a)
        assert reporters(facts, StateIncomplete) == {a.name, newcomer.name}
        assert all("'sales'" in fact.reason for _, fact in facts if isinstance(fact, StateIncomplete))
        assert not reporters(facts, StateDiverged)


def test_a_holder_does_not_delete_its_copy_while_the_keeper_needs_it(monkeypatch):
    with World(seed=1) as world:
        hosts = world.spawn(2, config=CONFIG)
        world.run_for(3.0)
        spaces = [hosts[0].node.space("shop", replicas=1)]
        sales_in(spaces[0]).update(some_sales(range(200)))
        world.run_for(5.0)
        spaces.append(hosts[1].node.space("shop"))
        world.run_for(10.0)
        keeper, user = sorted(hosts, key=lambda host: not is_keeper(host))
        with monkeypatch.context() as delayed:
            delayed.setattr("gossamer.mesh.state.members.repairs.Repairs._ask", lambda *_: None)
            delayed.setattr("gossamer.mesh.state.members.comparisons.Comparisons._begin", lambda *_: (_ for _ in ()))
            rot_sales(keeper, name="shop")
            find_damage(world, keeper, "shop")
            world.run_in(user, close_space(user))
            world.run_for(120.0)
        world.run_for(120.0)
        assert sales_of(keeper, "shop") == some_sales(range(200))
        assert "shop" not in inside.spaces(user.node).names


def is_keeper(host):
    return inside.spaces(host.node).holders.holdings["shop"].is_keeper


async def close_space(host):
    with suppress(MeshError):
        await host.node.space("shop").close()


# -- generated histories -----------------------------------------------------------------------------------------------


@dataclass
class Write:
    """One write to the entry ``key`` of the map ``name``: a new value, ``None`` to delete, or an amount or item."""

    name: str
    key: str
    value: object
    actor: str
    seq: int
    is_at_risk: bool = False  # it was only in blocks that have rotted
    is_witnessed: bool = False  # the witness had it when a disk rotted for the first time


class History:
    """Members that write, stop, start and rot at random. The disk of the first one, the witness, stays intact.

    The oracle is the list of writes. Each entry of "sales" and "stock" has one writer, so its last write counts.
    """

    def __init__(self, world, rng):
        self.world = world
        self.rng = rng
        self.hosts = world.spawn(rng.choice([2, 3, 3]), config=CONFIG)
        self.witnessed = {}  # the clock of the witness
        self.writes = []
        self.latest = {}  # the last value of each entry with one writer
        self.owners = {}
        self.rots = 0

    def running(self):
        return [host for host in self.hosts if host.alive]

    def write(self, host, count):
        space = host.node.space()
        for _ in range(count):
            name = self.rng.choice(["sales", "stock", "stock", "hits", "lines"])
            key = f"k{self.rng.randrange(60 if name in ('sales', 'stock') else 20)}"
            with suppress(StorageFault, SpaceReadOnly):
                self._write(host, space, name, key)
        self.world.run_for(0.5)

    def _write(self, host, space, name, key):
        value = len(self.writes) + 1
        if name == "hits":
            space.map(name).counter(key).increment(value)
        elif name == "lines":
            space.map(name).list(key).append(value)
        elif self.owners.setdefault((name, key), host) is host:
            entries = sales_in(space) if name == "sales" else space.map(name)
            value = Sale(str(value), value) if name == "sales" else value
            seen = entries.get(key)
            if seen != self.latest.get((name, key)):
                self.owners[name, key] = None  # a later delete would not cover the value that this writer lacks
            elif seen is not None and self.rng.random() < 0.4:
                value = None
            if value is None:
                del entries[key]
            else:
                entries[key] = value
            self.latest[name, key] = value
        else:
            return
        self.writes.append(Write(name, key, value, space.actor, space.clock[space.actor]))

    def look_at_witness(self):
        if self.hosts[0].alive:
            clock = dict(self.hosts[0].node.space().clock)
            self.world.run_for(1.0)  # until that is on its disk
            self.witnessed = clock

    def rot(self, host):
        self.look_at_witness()
        space = host.node.space()
        state = state_of(space)
        floors = {log.actor: log.floor.seq for log in state.logs.values()}
        share = self.rng.choice([0.1, 0.4, 1.0])
        for path, blocks in state.base.blocks.maps.items():
            chosen = [block for block in blocks if self.rng.random() < share]
            rot(host, chosen, space)
            self.rots += len(chosen)
            for write in self.writes:
                is_alone = self.witnessed.get(write.actor, 0) < write.seq <= floors.get(write.actor, 0)
                if is_alone and path[0].endswith(write.name):
                    write.is_at_risk |= any(block.first <= position_of(write.key) <= block.last for block in chosen)

    def stop(self, host):
        self.look_at_witness()
        self.rng.choice([host.stop, host.stop, host.crash])()

    def step(self):
        rng = self.rng
        host = rng.choice(self.hosts)
        action = rng.choice(["write"] * 5 + ["rot", "rot", "read", "read", "stop", "restart", "wait", "join"])
        if action == "join" and len(self.hosts) < 4 and self.running() and rng.random() < 0.3:
            self.hosts += self.world.spawn(1, config=CONFIG)
        elif not host.alive:
            if rng.random() < (0.15 if host is self.hosts[0] else 0.7):
                host.restart()
        elif action == "write":
            self.write(host, rng.choice([2, 10, 40]))
        elif action == "rot" and host is not self.hosts[0]:
            self.rot(host)
        elif action == "read":
            find_damage(self.world, host)
        elif action in ("stop", "restart"):
            self.stop(host)
            if action == "restart":
                host.restart()
        else:
            self.world.run_for(rng.choice([1.0, 10.0]))

    def run(self):
        for host in self.hosts * 2:
            self.write(host, 60)
        self.world.run_for(3.0)
        self.write(self.hosts[1], 5)
        if self.rng.random() < 0.8:
            self.stop(self.hosts[0])
        self.write(self.hosts[1], self.rng.choice([0, 5, 60]))
        self.rot(self.hosts[1])
        for write in self.writes:
            write.is_witnessed = write.seq <= self.witnessed.get(write.actor, 0)
        for _ in range(40):
            self.step()
        for host in self.rng.sample(self.hosts, len(self.hosts)):
            if not host.alive:
                host.restart()
                self.world.run_for(self.rng.choice([0.0, 5.0]))
        for _ in range(3):
            self.world.run_for(30.0)
            for host in self.hosts:
                find_damage(self.world, host)

    def check(self, space, is_exact):
        """Returns whether any write is missing."""
        by_entry = {}
        for write in self.writes:
            by_entry.setdefault((write.name, write.key), []).append(write)
        is_missing = False
        for (name, key), writes in by_entry.items():
            values = [write.value for write in writes]
            # After an inexact join, only what the witness had is certain.
            safe = [write.value for write in writes if not write.is_at_risk and (is_exact or write.is_witnessed)]
            found = (sales_in(space) if name == "sales" else space.get(name, {})).get(key)
            if name == "hits":
                assert sum(safe) <= (found or 0) <= sum(values), (name, key)
                is_missing |= found != sum(values)
            elif name == "lines":
                assert set(safe) <= set(found or ()) <= set(values), (name, key)
                is_missing |= sorted(found or ()) != values
            else:
                certain = next((at for at, write in enumerate(writes) if write.is_at_risk), len(writes))
                allowed = [None, *values][certain:]
                assert found in (values + allowed if not is_exact and None in allowed else allowed), (name, key)
                is_missing |= found != values[-1]
        return is_missing


LOSES_A_WITNESSED_EDIT = pytest.mark.xfail(
    strict=True,
    reason="after an inexact repair, which is reported, the members agree on a counter or list that lacks an edit",
)


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(number, marks=[pytest.mark.soak, LOSES_A_WITNESSED_EDIT]) if number == 55 else seed
        for number, seed in enumerate(SEEDS)
    ],
)
@pytest.mark.fixed_seeds("about one seed in a hundred meets the known fault")
def test_a_write_is_lost_only_with_its_last_copy_and_never_in_silence(seed, monkeypatch):
    monkeypatch.setattr(salvage, "KEPT_MULTIPLE", 0 if seed % 2 else salvage.KEPT_MULTIPLE)
    with World(seed=seed) as world:
        facts = heard_in(world)
        history = History(world, Random(seed))
        history.run()
        is_exact = not any(isinstance(fact, StateIncomplete) and fact.reason == salvage.INEXACT for _, fact in facts)
        assert history.rots and (is_exact or not salvage.KEPT_MULTIPLE)
        spaces = [host.node.space() for host in history.hosts]
        if history.check(spaces[0], is_exact) and is_exact:
            assert reporters(facts, StateIncomplete) == {host.name for host in history.hosts}
        assert all(space.value == spaces[0].value for space in spaces)
        assert not reporters(facts, PeerMisbehaved)
        assert not (is_exact and reporters(facts, StateDiverged))
