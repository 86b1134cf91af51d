"""Members with the same changes and different states report that, and end with one state."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from gossamer.crdt import Document
from gossamer.mesh.base.messages import CHUNK_BYTES_MAX, StateAsk, StateHash
from gossamer.mesh.protocol.facts import PeerMisbehaved, StateDiverged, StateRepaired
from gossamer.mesh.state.disk.pieces import PieceReader
from gossamer.mesh.state.replica.compaction import checkpoints
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.repair import forced_compaction
from gossamer.mesh.state.replica.repair.divergence import version_of
from gossamer.mesh.state.replica.replica import Replica
from gossamer.sim import World
from gossamer.sim.chaos.byzantine import corrupt
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.transport.frame import seal
from gossamer.transport.identity import LOG_BYTES
from tests import inside
from tests.crdt.forgeries import HISTORIES, ORDER_DEPENDENT, edit, purge, purge_of
from tests.mesh.state.harness import Peer, Table
from tests.sim.scenarios import find
from tests.sim.scenarios.retired import TENDING, hear
from tests.sim.scenarios.rights import agree, invited

ROUND_S = 300.0
ROUNDS_MAX = 20


def members(names: str, seed: int = 0, **config: Any) -> tuple[Table, list[Peer]]:
    """Changes move only by ``tell``, and no garbage is collected."""
    table = Table(seed)
    table.pushes = False
    peers = [Peer(table, name, gc_interval_s=ROUND_S, **config) for name in names]
    peers.sort(key=lambda each: str(each.id))  # names break ties
    table.link_all()
    for each in peers:
        each.space()
        replica(each).state.admission.begin_collecting()
    return table, peers


def replica(peer: Peer) -> Replica:
    found: Replica = inside.replicas(peer.spaces)["main"]
    return found


def tell(source: Peer, target: Peer) -> None:
    source.env.run_for(0.05)
    for origin, log in list(replica(source).logs.items()):
        if (held := replica(target).log(origin).head.seq) < log.head.seq:
            source.table.serve(source, target.id, log.slot, held)
            source.env.run_for(0.05)


def exchange(peers: list[Peer]) -> None:
    for source in peers * 2:
        for target in peers:
            tell(source, target)
    assert all(each.space().clock == peers[0].space().clock for each in peers)


def is_equal(peers: list[Peer]) -> bool:
    return all((it.space().value, it.space().digest()) == (peers[0].space().value, peers[0].space().digest())
               for it in peers)  # fmt: skip


def compare_until_equal(peers: list[Peer]) -> None:
    for _ in range(ROUNDS_MAX):
        if is_equal(peers):
            return
        peers[0].env.run_for(ROUND_S)
    raise AssertionError(f"the members differ: {[each.space().value for each in peers]}")


def differ(history: Callable[..., None] = HISTORIES[0], **config: Any) -> list[Peer]:
    _, peers = members("abc", **config)
    of = {replica(each).doc.actor: each for each in peers}
    history(*(replica(each).doc for each in peers), lambda one, other: tell(of[one.actor], of[other.actor]))
    exchange(peers)
    assert not is_equal(peers)
    return peers


@pytest.mark.parametrize("seeds", [8, pytest.param(3000, marks=pytest.mark.soak)])
@pytest.mark.parametrize(("kind", "liars"), ORDER_DEPENDENT)
def test_purges_that_nobody_was_asked_about_leave_all_replicas_equal(kind: str, liars: int, seeds: int) -> None:
    differed = 0
    for seed in range(seeds):
        rng, (_, peers) = Random(seed), members("abc", seed)
        dishonest = rng.sample(peers, liars)
        for _ in range(rng.randint(5, 60)):
            peer, other = rng.sample(peers, 2)
            match rng.randrange(10):
                case 0:
                    purge(rng, replica(rng.choice(dishonest)).doc, kind)
                case 1 | 2:
                    tell(other, peer)
                case 3:
                    other.decide(forced_compaction.on_former_secret)  # it compacts, and so sends a snapshot
                    tell(other, peer)
                case _:
                    edit(rng, replica(peer).doc, kind)
        exchange(peers)
        differed += not is_equal(peers)
        compare_until_equal(peers)
    assert differed or seeds < 1000, "no history needed a repair"


@pytest.mark.parametrize("history", HISTORIES)
@pytest.mark.parametrize("join_inline_bytes", [1, 1 << 20])
def test_a_difference_is_reported_and_repaired_on_disk(history: Callable[..., None], join_inline_bytes: int) -> None:
    peers = differ(history, join_inline_bytes=join_inline_bytes)
    before = [each.space().value for each in peers]
    compare_until_equal(peers)
    value = peers[0].space().value
    assert value in before
    for each, old in zip(peers, before, strict=True):
        if old != value:
            assert each.told(StateDiverged) and each.told(StateRepaired)
            each.crash()
            assert Peer(each.table, each.name, each.disk).space().value == value
        else:
            assert not each.told(StateRepaired)


def test_equal_members_report_nothing_and_send_no_state() -> None:
    table, peers = members("ab")
    for each in peers:
        each.space().text("k").append(each.name)
    tell(*peers)
    table.env.run_for(3 * ROUND_S)  # with other changes
    exchange(peers)
    table.carried.clear()
    table.env.run_for(3 * ROUND_S)
    assert {raw[1] for raw in table.carried} == {StateHash.__struct_config__.tag}
    assert not any(each.told(StateDiverged) for each in peers)


def claim(victim: Peer, liar: Peer, size: int) -> bytes:
    version = version_of(replica(victim).state)
    assert version is not None
    inside.receive(victim.spaces, liar.id, StateHash("main", version.heads, size, bytes(32), True))
    victim.env.run_for(0.05)
    return version.heads


def send_forged(liar: Peer, victim: Peer, stubs: Any, state: bytes) -> None:
    raw = bytes(Snapshot("main", stubs, state).seal(liar.identity, liar.mesh))
    liar.table.send_snapshot(liar, victim.id, "main", PieceReader(raw))
    victim.env.run_for(1.0)


@pytest.mark.parametrize("case", ["asked", "unasked", "written since"])
def test_only_a_state_that_was_asked_for_replaces_one_with_the_same_changes(case: str) -> None:
    _, (a, liar) = members("al")
    a.space().register("k").set("true")
    exchange([a, liar])
    forged = Document(replica(a).doc.actor)
    forged.register("k").set("")
    claim(a, liar, 1 if case == "unasked" else 1 << 30)
    if case == "written since":
        a.space().flag("later").enable()
    send_forged(liar, a, checkpoints.last_stubs(replica(liar).state), forged.snapshot())
    assert a.space().value["k"] == ("" if case == "asked" else "true")
    assert ("later" in a.space().value) == (case == "written since")
    exchange([a, liar])
    compare_until_equal([a, liar])
    assert a.space().value["k"] == "true", "the larger state stays"


def test_a_member_that_asks_for_the_state_causes_no_compaction_and_one_report() -> None:
    table, (a, liar) = members("al")
    a.space().register("k").set("true")
    exchange([a, liar])
    sent: list[object] = []
    a.network.send_snapshot = lambda peer, stream, whole: sent.append(peer)
    for _ in range(3):
        inside.receive(a.spaces, liar.id, StateAsk("main", claim(a, liar, 1)))
        table.env.run_for(1.0)
    assert sent == [liar.id] * 3
    assert not replica(a).state.has_floors and a.told(StateDiverged) == [StateDiverged("main", liar.id)]


def test_a_skipped_purge_is_reported_once() -> None:
    _, (a, liar) = members("al")
    doc = replica(liar).doc
    doc.list("k").append(1)
    for _ in range(2):
        purge_of(doc, doc.actor, 1, {doc.index: doc.upcoming})
        tell(liar, a)
    assert a.space().value == {"k": [1]} and [each.peer for each in a.told(PeerMisbehaved)] == [liar.id]


def test_two_histories_in_snapshots_are_reported_and_stay() -> None:
    with World(0) as world:
        *honest, liar = world.spawn(3, config=TENDING)
        world.run_until(everybody_sees_everybody)
        diverged = [hear(each, StateDiverged) for each in honest]
        identity, mesh = liar.inside.identity, liar.inside.mesh

        async def equivocate(victim: SimNode, stamp: int) -> None:
            frame = seal(
                identity, mesh, stream="main", log=bytes(LOG_BYTES), first=1, count=1, hlc=stamp, previous=bytes(16),
                items=[b"0"],
            )  # fmt: skip
            lie = Document(str(frame.origin))
            lie.register("k").set(victim.name)
            raw = Snapshot("main", {frame.origin: frame}, lie.snapshot()).seal(identity, mesh)
            liar.inside.serving.send_snapshot(victim.node.id, "main", PieceReader(raw))

        for stamp, each in enumerate(honest, 1):
            world.run_in(liar, equivocate(each, stamp))
        world.run_until(lambda: all(diverged))
        world.run_for(20.0)
        assert [each.node.register("k").value for each in honest] == [each.name for each in honest]


def overwrite(node: SimNode, space: str, author: SimNode, value: str) -> None:
    """Let ``node`` show another value for the only write to ``space``, as after a forged snapshot."""
    doc, forged = inside.replicas(node.inside.spaces)[space].doc, Document(author.node.space(space).actor)
    forged.register("k").set(value)
    vars(doc).update(vars(Document.load(forged.snapshot(), doc.actor)))


def test_holders_of_a_partial_space_repair_a_large_state_without_a_link() -> None:
    value = "x" * (CHUNK_BYTES_MAX - 100)
    with World(0) as world:
        a, b, _ = world.spawn(3, config=TENDING)
        world.run_until(everybody_sees_everybody)
        with world.partition([a], [b]):
            a.node.space("orders", replicas=1).register("k").set(value)
            world.run_until(lambda: b.node.space("orders").get("k") == value)
            repaired = hear(b, StateRepaired)
            overwrite(b, "orders", a, "false")
            watch = b.node.space("orders").watch()
            world.run_until(lambda: b.node.space("orders").get("k") == value)
            assert [each.stream for each in repaired] == ["orders"]
            assert world.run_in(b, anext(aiter(watch))).key == "k"


def test_the_state_of_a_reader_replaces_no_other() -> None:
    with World(0) as world:
        writer, reader, liar = nodes = invited(world, writer="writer", reader="reader", liar="reader")
        world.run_until(everybody_sees_everybody)
        writer.node.register("k").set("true")
        agree(world, nodes)
        diverged = hear(writer, StateDiverged)
        corrupt(world, liar, "overstep").asked = False
        overwrite(liar, "main", writer, "false, and larger")
        world.run_for(30.0)
        assert diverged and [each.node.register("k").value for each in (writer, reader)] == ["true", "true"]


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(50))
def test_writers_with_altered_code_leave_the_others_equal(seed: int) -> None:
    find("dishonest-writers")(seed)
