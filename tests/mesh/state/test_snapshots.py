"""Snapshots of other members: forged ones, and how much memory they take on their way."""

from __future__ import annotations

import pytest

from mesh.base.messages import CHUNK_BYTES_MAX, PARTS_AHEAD, SnapshotPart, SnapshotPull
from mesh.base.wire import decode
from mesh.protocol.facts import Dropped
from mesh.state.intake.snapshot_parts import STALL_NS
from mesh.state.replica.model.snapshot import Snapshot
from mesh.transport.base import SECOND
from mesh.transport.errors import PeerFault
from mesh.transport.frame import parse, parse_stub
from tests import inside
from tests.mesh.state.bench import MESH, Peer, Table, slot_of, write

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


# -- the parts that a member of 0.5 sends -----------------------------------------------------------------------------


def test_half_snapshots_hold_no_more_memory_than_one_whole_and_not_for_long(monkeypatch: pytest.MonkeyPatch) -> None:
    """A member that never ends its transfer held 256 MiB for as long as it was linked, each member as much again."""
    monkeypatch.setattr("mesh.state.intake.snapshot_parts.TOGETHER_BYTES_MAX", 6 * CHUNK_BYTES_MAX)
    table = Table()
    a, b, c = (Peer(table, name) for name in "abc")
    table.link_all()
    for part in range(3):
        for liar in (b, c):
            inside.receive(a.spaces, liar.id, SnapshotPart("main", 7, part, 4, bytes(CHUNK_BYTES_MAX)))
            assert inside.transfers(a.spaces).parts.size <= 6 * CHUNK_BYTES_MAX
    assert Dropped("snapshots on their way", 1) in a.facts
    assert a.spaces.arriving() and not a.spaces.arriving()
    table.env.run_for(0.4 * STALL_NS / SECOND)
    assert inside.transfers(a.spaces).parts
    table.env.run_for(1.1 * STALL_NS / SECOND)
    assert not inside.transfers(a.spaces).parts
    inside.receive(a.spaces, b.id, SnapshotPart("main", 8, 0, 4, bytes(CHUNK_BYTES_MAX)))
    assert not inside.transfers(a.spaces).parts, "for a minute nothing is begun with who never ended"


def test_no_more_is_pulled_while_the_disk_is_busy_with_what_came() -> None:
    table = Table()
    a, b = Peer(table, "a"), Peer(table, "b")
    table.link_all()
    first = PARTS_AHEAD // 2 + PARTS_AHEAD
    for part in range(first):
        inside.receive(a.spaces, b.id, SnapshotPart("main", 7, part, 40, b"x"))
    transfer = inside.transfers(inside.transfers(a.spaces).parts)[b.id]
    assert transfer.granted == first
    table.env.run_for(0.1)
    assert transfer.granted == first + PARTS_AHEAD and not transfer.unwritten and not a.faults


def test_a_snapshot_is_pulled_and_who_sends_more_than_that_is_at_fault() -> None:
    table = Table()
    a, b = Peer(table, "a"), Peer(table, "b")
    table.link_all()
    table.carried.clear()

    def pulls() -> list[int]:
        kinds = [decode(a.id, raw) for raw in table.carried if raw[:1] != b"\x01"]
        return [each.parts for each in kinds if isinstance(each, SnapshotPull)]

    for part in range(PARTS_AHEAD // 2):
        inside.receive(a.spaces, b.id, SnapshotPart("main", 7, part, 40, b"x"))
    assert pulls() == [PARTS_AHEAD // 2 + PARTS_AHEAD]
    for part in range(PARTS_AHEAD // 2, 20):
        table.env.run_for(0.05)
        inside.receive(a.spaces, b.id, SnapshotPart("main", 7, part, 40, b"x"))
    assert pulls()[-1] == 20 + PARTS_AHEAD and not a.faults
    inside.transfers(inside.transfers(a.spaces).parts)[b.id].granted = 20
    inside.receive(a.spaces, b.id, SnapshotPart("main", 7, 20, 40, b"x"))
    assert a.faults == [(b.id, "snapshot parts must be sent as requested")]
    inside.receive(a.spaces, b.id, SnapshotPart("main", 8, 0, 65535, b"x"))
    assert len(a.faults) == 2 and not inside.transfers(a.spaces).parts


def test_a_transfer_that_crawls_is_given_up() -> None:
    table = Table()
    a, b = Peer(table, "a"), Peer(table, "b")
    table.link_all()
    for part in range(7):
        inside.receive(a.spaces, b.id, SnapshotPart("main", 7, part, 40, b"x"))
        table.env.run_for(5.0)
    assert not inside.transfers(a.spaces).parts
    assert Dropped("a snapshot that came too slowly", 1) in a.facts
