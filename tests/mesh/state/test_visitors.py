"""Nodes without a disk come and go: what they write stays, and little else does."""

from __future__ import annotations

import struct
from random import Random
from typing import Any

import pytest

from gossamer.crdt import Document
from gossamer.mesh.base.placement import score
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.core.diagnosis import diagnose
from gossamer.mesh.protocol.stack import StackConfig
from gossamer.mesh.protocol.swim import SwimConfig
from gossamer.mesh.state.base.visitors import visitor_origin
from gossamer.mesh.state.replica.model import snapshot as snapshots
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.sim import SimNode, World
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.transport.errors import PeerFault
from gossamer.transport.frame import NO_LONGER_KNOWN, SignedFrame, parse_stub, prefixed
from gossamer.transport.identity import Identity, NodeId, Origin
from tests.inside import close_log, decisions_of
from tests.mesh.state.harness import MESH


def config(**state: Any) -> NodeConfig:
    swim = SwimConfig(forget_diskless_s=20)
    return NodeConfig(state=StateConfig(gc_interval_s=2.0, diskless_lease_s=5.0, **state), stack=StackConfig(swim=swim))


def new_script(world: World, **state: Any) -> SimNode:
    (script,) = world.spawn(names=["script"], data=None, config=config(**state))
    script.stop()
    return script


def visit(world: World, script: SimNode, runs: int = 1) -> None:
    for _ in range(runs):
        script.restart()
        script.node.counter("visits").increment()
        world.run_for(1.0)
        script.stop()
        world.run_for(1.5)


def visits(host: SimNode) -> int:
    return host.node.counter("visits").value


def base_of(host: SimNode) -> Snapshot:
    return Snapshot.parse(bytes(host.inside.spaces.logs.snapshot("main")))


def leave_garbage(host: SimNode) -> None:
    host.node.counter("deleted").increment()
    host.node.space("main").delete("deleted")


def has_garbage(host: SimNode) -> bool:
    return "deleted" in host.node.space("main").stats()["keys"]


def delays(host: SimNode) -> str:
    findings = diagnose({"id": ""}, [], host.node.explain())
    return "\n".join(f"{finding.text}. {finding.remedy}" for finding in findings if "clean-up" in finding.text)


def agree(*hosts: SimNode) -> bool:
    return len({(host.inside.stack.logs.digest(), host.node.space("main").digest()) for host in hosts}) == 1


@pytest.mark.parametrize(("join_inline_bytes", "how"), [(0, "stop"), (1 << 20, "stop"), (1 << 20, "kill")])
def test_more_runs_than_the_limit_of_logs_lose_no_write(world: World, join_inline_bytes: int, how: str) -> None:
    settings = {"origins_max": 8, "join_inline_bytes": join_inline_bytes}
    home, laptop = world.spawn(2, config=config(**settings))
    script = new_script(world, **settings)
    visit(world, script)
    getattr(laptop, how)()
    visit(world, script, 9)
    home.kill()
    for host in (home, laptop, script):
        host.restart()
    world.run_until(lambda: agree(home, laptop, script), within=10.0)
    assert [visits(host) for host in (home, laptop, script)] == [10, 10, 10]


@pytest.mark.soak
def test_each_run_adds_at_most_40_bytes_to_a_join(world: World) -> None:
    (home,) = world.spawn(1, config=config())
    script = new_script(world)
    costs = []
    for _ in range(520):
        before = world.stats["frames"]["bytes"]
        visit(world, script)
        costs.append(world.stats["frames"]["bytes"] - before)
    assert visits(home) == 520
    # The cost rises from one compaction to the next, so the runs just after a compaction are compared.
    assert min(costs[488:520]) - min(costs[88:120]) <= 40 * 400


def counted_by(origins: list[Origin], *, is_closed: bool) -> Snapshot:
    """A snapshot without stubs, in which each of these logs has counted once."""
    doc = Document("closer")
    for origin in origins:
        writer = Document(str(origin))
        writer.counter("visits").increment()
        doc.apply(writer.changes_since({}))
    if is_closed:
        doc.retire(*map(str, origins))
    return Snapshot("main", {}, doc.snapshot(), dict.fromkeys(map(str, origins), 1))


def test_only_closed_logs_of_visitors_shrink_to_a_name_and_a_sum(monkeypatch) -> None:
    identity = Identity(bytes(32))
    rng = Random(1)
    origins = [visitor_origin(NodeId(rng.randbytes(32)), 0) for _ in range(3000)]

    def sealed(origins: list[Origin], *, is_closed: bool = True) -> bytes:
        return bytes(counted_by(origins, is_closed=is_closed).seal(identity, MESH))

    raw = sealed(origins)
    assert len(raw) < 37 * 3000
    assert len(Snapshot.parse(raw).pruned) == 3000
    assert not Snapshot.parse(sealed(origins[:1], is_closed=False)).pruned
    assert not Snapshot.parse(sealed([Origin.new(identity.id, rng.randbytes)])).pruned
    monkeypatch.setattr(snapshots, "COMPRESSED_BYTES_MAX", 10_000)
    with pytest.raises(PeerFault, match="more than 10000 bytes"):
        Snapshot.parse(raw)


def test_a_write_that_only_an_absent_member_has_counts_after_its_log_was_pruned(world: World) -> None:
    home, laptop = world.spawn(2, config=config(origins_max=8, lease_s=5.0))
    script = new_script(world)
    script.restart()
    script.node.counter("visits").increment()
    actor = script.node.space("main").actor
    world.run_for(1.0)
    home.stop()
    script.node.counter("visits").increment(100)
    world.run_for(1.0)
    laptop.stop()
    script.kill()
    home.restart()
    close_log(home.node.space("main"), actor)  # as if only the news that it has left had arrived
    visit(world, script, 2)
    world.run_until(lambda: actor in base_of(home).pruned, within=30.0)
    laptop.restart()
    world.run_until(lambda: visits(home) == visits(laptop) == 103, within=10.0)
    laptop.stop()
    home.stop()
    home.restart()
    assert visits(home) == 103


def test_a_member_compacts_logs_that_the_others_have_pruned_already(world: World) -> None:
    (early,) = world.spawn(1, config=config(origins_max=8))
    (late,) = world.spawn(1, config=config(origins_max=20))
    visit(world, new_script(world), 5)
    world.run_until(lambda: base_of(late).pruned and agree(early, late), within=20.0)


def test_a_partial_space_is_handed_over_after_logs_were_pruned(world: World) -> None:
    hosts = world.spawn(2, config=config(origins_max=8))
    script = new_script(world)
    for run in range(10):
        script.restart()
        space = script.node.space("part", replicas=1)
        world.run_in(script, space.ready())
        assert space.counter("visits").value == run
        space.counter("visits").increment()
        script.stop()
        world.run_for(2.0)
    keeper, other = sorted(hosts, key=lambda host: "part" not in host.inside.spaces.names)
    keeper.stop()
    assert other.node.space("part").counter("visits").value == 10
    assert not [line for line in world.logged if "this node stops" in str(line)]


def test_garbage_is_collected_while_visitors_keep_coming(world: World) -> None:
    (home,) = world.spawn(1, config=config())
    script = new_script(world)
    visit(world, script)
    leave_garbage(home)
    visit(world, script, 5)
    assert not has_garbage(home)


@pytest.mark.parametrize("invited", [False, True])
def test_a_killed_script_stops_neither_compaction_nor_garbage_collection(invited: bool) -> None:
    with World(0, invited=invited) as world:
        (home,) = world.spawn(1, config=config(lease_s=20.0, fold_frames=2))
        (script,) = world.spawn(1, data=None)
        script.node.counter("visits").increment()
        world.run_until(lambda: visits(home) == 1)
        script.kill()
        leave_garbage(home)
        assert has_garbage(home)
        world.run_until(lambda: not has_garbage(home) and len(base_of(home).stubs) == 2, within=40.0)


def test_a_visitor_behind_a_cut_delays_nothing_and_its_writes_count_later(world: World) -> None:
    (home,) = world.spawn(1, config=config())
    (visitor,) = world.spawn(1, data=None, config=config())
    visitor.node.counter("visits").increment()
    world.run_for(1.0)
    with world.partition([home], [visitor]):
        visitor.node.counter("visits").increment()
        leave_garbage(home)
        world.run_until(lambda: len(home.node.members()) == 1, within=40.0)
        assert not has_garbage(home)
        assert "did not shut down cleanly" in delays(home)
        assert f"gossamer retire {visitor.node.id}" in delays(home)
    world.run_until(lambda: visits(home) == 2 and agree(home, visitor), within=60.0)


def test_sides_of_a_cut_without_any_disk_do_not_forget_each_other(world: World) -> None:
    left, right = world.spawn(2, data=None, config=config())
    world.run_until(everybody_sees_everybody, within=5.0)
    with world.partition([left], [right]):
        world.run_for(40.0)
        assert len(left.node.members()) == len(right.node.members()) == 2


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_a_visitor_that_has_ended_is_soon_neither_listed_nor_dialed(world: World, end: str) -> None:
    (home,) = world.spawn(1, config=config())
    (visitor,) = world.spawn(1, data=None)
    world.run_until(everybody_sees_everybody, within=5.0)
    node = str(visitor.node.id)
    getattr(visitor, end)()
    world.run_until(lambda: len(home.node.members()) == 1, within=30.0)
    candidates = [row for row in home.node.explain() if row.get("node") == node]
    assert not any(row["wanted"] or row["next_try_s"] for row in candidates)


@pytest.mark.parametrize("replicas", [None, 1])
def test_the_rights_of_a_script_go_to_a_member_that_has_never_written(world: World, replicas: int | None) -> None:
    (till,) = world.spawn(1)
    (script,) = world.spawn(1, data=None)
    script.node.space("shop", replicas=replicas).map("stock").bounded_counter("tea").increment(10)
    script.stop()
    world.run_for(1.0)
    till.kill()
    till.restart()
    stock = till.node.space("shop").map("stock").bounded_counter("tea")
    assert stock.rights == stock.value == 10


def test_a_replaced_keeper_holds_its_copy_for_its_rights_until_the_program_closes_it(world: World) -> None:
    till, preferred = sorted(world.spawn(2), key=lambda host: score("shop", host.node.id))
    world.run_until(everybody_sees_everybody, within=5.0)
    preferred.stop()
    (script,) = world.spawn(1, data=None)
    world.run_for(2.0)
    script.node.space("shop", replicas=1).bounded_counter("tea").increment(10)
    script.stop()
    preferred.restart()
    world.run_for(2.0)
    till.stop()
    world.run_for(2.0)
    till.restart()
    world.run_for(15.0)
    shop = till.node.space("shop")
    world.run_in(till, shop.ready())
    assert shop.bounded_counter("tea").rights == 10
    world.run_in(till, shop.close())
    assert "shop" not in till.inside.spaces.names


@pytest.mark.parametrize("offline_writes", [[], [100]])
def test_a_backup_from_before_a_pruning_returns_no_confirmed_write(world: World, offline_writes: list[int]) -> None:
    home, laptop = world.spawn(2, config=config(origins_max=8))

    def write() -> None:
        laptop.node.counter("visits").increment()
        world.run_in(laptop, laptop.node.space("main").confirm("one"))

    write()
    laptop.stop()
    backup = laptop.machine.disk.copy()
    laptop.restart()
    write()
    write()
    visit(world, new_script(world), 3)
    world.run_until(lambda: base_of(home).pruned, within=20.0)
    laptop.stop()
    laptop.machine.disk.restore(backup)
    for amount in offline_writes:
        with world.partition([home], [laptop]):
            laptop.restart()
            laptop.node.counter("visits").increment(amount)
            laptop.stop()
    laptop.restart()
    world.run_until(lambda: visits(laptop) == 6 + sum(offline_writes) and agree(home, laptop), within=20.0)
    assert not laptop.node.space("main").rejected_writes()


def test_a_member_that_is_flagged_as_older_delays_no_pruning_and_loses_nothing(world: World) -> None:
    """0.4 sets the flag for a member of 0.3. That member is off while the others are upgraded, and then follows."""
    home, late = world.spawn(names=["home", "late"], config=config(origins_max=16, lease_s=5.0))
    script = new_script(world)
    visit(world, script)
    flag = f"older {late.node.id}"
    with world.partition([home], [late]):
        late.node.counter("visits").increment(10)
        late.stop()
    decisions_of(home).flag(flag).enable()
    visit(world, script, 3)
    world.run_until(lambda: len(base_of(home).pruned) == 4, within=20.0)
    assert decisions_of(home).get(flag) is True

    late.restart()
    world.run_until(lambda: visits(home) == visits(late) == 14 and agree(home, late), within=20.0)
    assert not late.node.space("main").rejected_writes()


def unsigned_stub(origin: Origin, last: int) -> SignedFrame:
    header = struct.pack(">BB8s40sQHIQ16sB", 1, 1, MESH.tag, origin, last, 1, 1, 0, bytes(16), len(b"main"))
    return parse_stub(prefixed(header + b"main" + bytes(32 + 64), NO_LONGER_KNOWN))


def test_an_unsigned_stub_in_a_stored_snapshot_stands_for_a_pruned_log(world: World) -> None:
    """0.4 sent such snapshots to members of 0.3, which stored them."""
    (home,) = world.spawn(config=config(origins_max=8))
    visit(world, new_script(world), 3)
    world.run_until(lambda: base_of(home).pruned, within=20.0)
    pruned = base_of(home)
    stubs = dict(pruned.stubs)
    for actor, end in pruned.pruned.items():
        stubs[Origin.parse(actor)] = unsigned_stub(Origin.parse(actor), end)
    stored = Snapshot("main", stubs, pruned.state).seal(home.inside.identity, MESH)
    read = Snapshot.parse(bytes(stored))
    assert (read.pruned, read.stubs.keys()) == (pruned.pruned, pruned.stubs.keys())


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(12))
def test_every_confirmed_visit_counts_while_members_fail_and_return(seed: int) -> None:
    rng = Random(seed)
    settings = {"lease_s": rng.choice([5.0, 1000.0]), "join_inline_bytes": rng.choice([0, 1 << 20]), "fold_frames": 40}
    with World(seed=seed) as world:
        hosts = world.spawn(3, config=config(**settings))
        script = new_script(world, **settings)
        for run in range(30):
            script.restart()
            world.run_for(rng.choice([0.0, 0.5]))
            script.node.counter("visits").increment()
            script.node.list("runs").append(run)
            script.node.list("runs").append("removed")
            script.node.list("runs").pop()
            world.run_in(script, script.node.space("main").confirm("one", timeout=30))
            rng.choice([script.stop] * 9 + [script.kill])()
            world.run_for(rng.uniform(0.0, 3.0))
            host = rng.choice(hosts)
            if not host.alive:
                host.restart()
            elif sum(other.alive for other in hosts) > 1 and rng.random() < 0.5:
                rng.choice([host.stop, host.kill])()
        for host in (*hosts, script):
            if not host.alive:
                host.restart()
        world.run_until(lambda: agree(*hosts, script) and all(base_of(host).pruned for host in hosts), within=90.0)
        assert visits(script) == 30
        assert sorted(script.node.list("runs").value) == list(range(30))


def test_a_visitor_that_has_left_is_not_dialed_after_a_restart(world: World) -> None:
    (home,) = world.spawn(1, discovery=False)
    (script,) = world.spawn(1, data=None, bootstrap=home.node.addresses, discovery=False)
    world.run_for(5.0)
    script.stop()
    world.run_for(0.1)
    home.stop()
    home.restart()
    assert [row for row in home.node.explain() if row["kind"] == "candidate"] == []
