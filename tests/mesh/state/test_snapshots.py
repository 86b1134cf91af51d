"""Snapshots of other members: forged ones, and offers that are never completed."""

from __future__ import annotations

from random import Random

import pytest

from gossamer.mesh.base.messages import BLOCK_DATA_BYTES, BlockData, BlockRequest, SnapshotOffer
from gossamer.mesh.base.wire import decode
from gossamer.mesh.protocol.facts import Dropped
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.mesh.state.disk.pieces import PieceReader
from gossamer.mesh.state.intake.block_fetches import FETCHES_MAX, REQUESTS_AHEAD, STALL_NS
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.transport.base import SECOND
from gossamer.transport.errors import PeerFault
from gossamer.transport.frame import parse, parse_stub
from tests import inside
from tests.mesh.state.harness import MESH, Peer, Table, pair, slot_of, write

# -- hostile snapshots -----------------------------------------------------------------------------------------------


def compacted() -> tuple[Peer, bytes]:
    table = Table()
    a = Peer(table, "a", seal_items=4, fold_frames=20)
    write(a, 400)
    table.env.run_for(1.0)
    return a, bytes(a.spaces.logs.snapshot("main"))


def test_every_changed_byte_of_a_snapshot_is_refused() -> None:
    a, raw = compacted()
    Snapshot.check(a.id, "main", raw, MESH, a.env.suite)
    for at in range(0, len(raw), 7):
        wrong = bytearray(raw)
        wrong[at] ^= 0x40
        with pytest.raises(PeerFault):
            Snapshot.check(a.id, "main", bytes(wrong), MESH, a.env.suite)
    for wrong_raw in (b"", raw[:50], raw + b"x", bytes(2000)):
        with pytest.raises(PeerFault):
            Snapshot.check(a.id, "main", wrong_raw, MESH, a.env.suite)


def test_a_snapshot_speaks_for_its_sender_its_stream_and_real_frames_only() -> None:
    a, raw = compacted()
    other = Peer(Table(), "other")
    with pytest.raises(PeerFault, match=r"signed.*sender"):
        Snapshot.check(other.id, "main", raw, MESH, a.env.suite)
    with pytest.raises(PeerFault, match="requested stream"):
        Snapshot.check(a.id, "another", raw, MESH, a.env.suite)
    snapshot = Snapshot.parse(raw)
    (origin,) = snapshot.stubs
    with pytest.raises(PeerFault, match="its logs"):
        Snapshot.check(
            other.id, "main", Snapshot("main", {}, snapshot.state).seal(other.identity, MESH), MESH, a.env.suite
        )
    stub = bytearray(snapshot.stubs[origin].stub())
    stub[-1] ^= 1
    invented = Snapshot("main", {origin: parse_stub(bytes(stub))}, snapshot.state)
    with pytest.raises(PeerFault, match=r"signed.*origins"):
        Snapshot.check(other.id, "main", invented.seal(other.identity, MESH), MESH, a.env.suite)
    nonsense = Snapshot("main", snapshot.stubs, b"\xc1 no state")
    with pytest.raises(PeerFault, match="state must"):
        Snapshot.check(other.id, "main", nonsense.seal(other.identity, MESH), MESH, a.env.suite)


def test_a_snapshot_of_nothing_is_no_fault() -> None:
    a = Peer(Table(), "a")
    a.space()
    empty = Snapshot.check(a.id, "main", bytes(a.spaces.logs.snapshot("main")), MESH, a.env.suite)
    assert not empty.stubs


def test_a_stub_stands_for_its_frame() -> None:
    table = Table()
    a = Peer(table, "a")
    write(a, 3)
    table.env.run_for(0.1)
    (raw,) = a.spaces.logs.frames_after(slot_of(a), 0, 1 << 20) or []
    frame = parse(raw)
    stub = parse_stub(frame.stub())
    for name in ("origin", "stream", "first", "last", "previous", "digest", "signature", "hlc"):
        assert getattr(stub, name) == getattr(frame, name)
    assert stub.is_authentic(MESH, a.env.suite)
    assert stub.stub() == frame.stub()


@pytest.mark.parametrize("size", [200, 20 * BLOCK_DATA_BYTES], ids=["in the offer", "in chunks"])
def test_a_forged_snapshot_is_reported_however_it_arrives(size: int) -> None:
    table, a, liar = pair()
    forged = Snapshot("main", {}, Random(1).randbytes(size)).seal(a.identity, MESH)
    table.send_snapshot(liar, a.id, "main", PieceReader(forged))
    table.env.run_for(1.0)
    ((peer, rule),) = a.faults
    assert peer == liar.id and "sender" in rule
    assert not a.spaces.arriving()


# -- offers that are never completed ---------------------------------------------------------------------------------


def with_silent_peer() -> tuple[Table, Peer, Peer]:
    table, a, liar = pair()
    liar.dead = True  # it stays linked, and answers no request
    return table, a, liar


def offer_invented(victim: Peer, liar: Peer, stream: str = "main") -> None:
    chunks = [(number.to_bytes(16), BLOCK_DATA_BYTES) for number in range(40)]
    inside.receive(victim.spaces, liar.id, SnapshotOffer(stream, b"", chunks))


def test_few_chunks_are_requested_ahead_and_a_silent_peer_is_given_up() -> None:
    table, a, liar = with_silent_peer()
    table.carried.clear()
    offer_invented(a, liar)
    table.env.run_for(0.9 * STALL_NS / SECOND)
    sent = [decode(a.id, raw) for raw in table.carried]
    assert sum(len(message.digests) for message in sent if isinstance(message, BlockRequest)) == REQUESTS_AHEAD
    assert a.spaces.arriving() == [liar.id]
    table.env.run_for(0.7 * STALL_NS / SECOND)
    assert not a.spaces.arriving()
    assert Dropped(DropReason.SNAPSHOT_TOO_SLOW, 1) in a.facts


@pytest.mark.parametrize("manner", ["offers again", "sends stray bytes", "aborts", "offers many spaces"])
def test_a_peer_that_never_completes_its_offers_does_not_block_an_honest_one(manner: str) -> None:
    table, a, liar = with_silent_peer()
    honest = Peer(Table(), "honest", fold_frames=2)
    for number in range(8):
        honest.space().register(f"r{number}").set(Random(number).randbytes(BLOCK_DATA_BYTES))
        honest.env.run_for(1.0)
    raw = bytes(honest.spaces.logs.snapshot("main"))
    assert len(raw) > BLOCK_DATA_BYTES
    source = Peer(table, "honest")
    streams = [f"s{number}" for number in range(FETCHES_MAX)] if manner == "offers many spaces" else ["main"]
    for _ in range(8):
        if manner == "sends stray bytes":
            inside.receive(a.spaces, liar.id, BlockData("other", 0, 0, bytes(BLOCK_DATA_BYTES)))
        elif manner == "aborts" and (fetch := a.spaces.fetches.running("main")):
            inside.receive(a.spaces, liar.id, BlockData("main", fetch.requests[0].number, 0, b""))
        for stream in streams:
            offer_invented(a, liar, stream)
        table.send_snapshot(source, a.id, "main", PieceReader(raw))
        table.env.run_for(STALL_NS / SECOND / 3)
    assert a.space().register("r0").value == honest.space().register("r0").value
