"""What proves that a log has two histories, and what does not."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.mesh.base.messages import Evidence
from gossamer.mesh.base.wire import encode
from gossamer.mesh.protocol.facts import Dropped
from gossamer.mesh.state.replica.model.fork_proof import Proof
from gossamer.transport.errors import FrameInvalid
from gossamer.transport.frame import GENESIS, SignedFrame, seal
from gossamer.transport.identity import ED25519, Identity
from gossamer.transport.mesh_keys import admission
from tests import inside
from tests.mesh.state.harness import MESH as BENCH_MESH
from tests.mesh.state.harness import Peer, Table

MESH = admission("m", secret=None, open=True)
LIAR = Identity(b"l" * 32)
COUNTS = st.lists(st.integers(1, 4), min_size=1, max_size=5)


def history(counts: list[int], word: bytes, after: SignedFrame | None = None) -> list[SignedFrame]:
    """Frames of so many items each, one after another, that say ``word``."""
    frames: list[SignedFrame] = []
    first, previous = (1, GENESIS) if after is None else (after.last + 1, after.digest)
    for count in counts:
        items = [word] * count
        frame = seal(LIAR, MESH, stream="s", log=b"12345678", first=first, count=count, hlc=1, previous=previous,
                     items=items)  # fmt: skip
        frames.append(frame)
        first, previous = frame.last + 1, frame.digest
    return frames


@settings(max_examples=50, deadline=None)
@given(before=st.lists(st.integers(1, 4), max_size=3), one=COUNTS, other=COUNTS)
def test_two_frames_prove_a_fork_only_if_they_are_of_two_histories(
    before: list[int], one: list[int], other: list[int]
) -> None:
    trunk = history(before, b"\x01")
    tip = trunk[-1] if trunk else None
    left, right = trunk + history(one, b"\x02", tip), trunk + history(other, b"\x03", tip)
    for branch in (left, right):
        assert not any(Proof.of(each, another) for each in branch for another in branch)
    parts = (tip.last if tip else 0) + 1
    for each in left[len(trunk) :]:
        for another in right[len(trunk) :]:
            proof = Proof.of(each, another)
            touch = each.first <= another.last + 1 and another.first <= each.last + 1
            assert (proof is not None) == touch
            if proof is not None:
                assert proof == Proof.of(another, each) and parts <= proof.seq == min(each.first, another.first)
                assert proof.has_one_predecessor == (each.first == another.first == parts)
                again = Proof.read(proof.message)
                again.verify(MESH, ED25519)
                assert (again.slot, again.seq, again.message) == (proof.slot, proof.seq, proof.message)


def test_what_is_no_proof_is_refused() -> None:
    one, two = history([1, 1], b"\x01")
    other, _ = history([1, 1], b"\x02")
    elsewhere = seal(
        LIAR, MESH, stream="t", log=b"12345678", first=1, count=1, hlc=1, previous=GENESIS, items=[b"\x02"]
    )
    for pair in ((one, one), (one, two), (one, elsewhere)):
        with pytest.raises(FrameInvalid, match="conflicting"):
            Proof.read(Evidence(pair[0].stub(), pair[1].stub()))
    with pytest.raises(FrameInvalid):
        Proof.read(Evidence(one.stub(), b"x"))
    forged = bytearray(other.stub())
    forged[-1] ^= 1
    proof = Proof.read(Evidence(one.stub(), bytes(forged)))
    with pytest.raises(FrameInvalid, match="two signed"):
        proof.verify(MESH, ED25519)
    with pytest.raises(FrameInvalid, match="two signed"):
        Proof.read(Evidence(one.stub(), other.stub())).verify(admission("n", secret=None, open=True), ED25519)


def test_proofs_of_ever_new_logs_stay_within_the_bound_of_a_space() -> None:
    table = Table()
    a, b = Peer(table, "a"), Peer(table, "b", origins_max=4)
    table.link_all()
    liar = Identity(b"l" * 32, table.env.suite)
    for number in range(20):
        one, other = (
            seal(
                liar, BENCH_MESH, stream="main", log=number.to_bytes(8, "big"), first=1, count=1, hlc=1,
                previous=GENESIS, items=[word],
            )
            for word in (b"\x01", b"\x02")
        )  # fmt: skip
        b.receive(a.id, encode(Evidence(one.stub(), other.stub())))
    replica = inside.replicas(b.spaces)["main"]
    assert len(replica.logs) == 4 and len(replica.state.forks.proofs) == 3  # and its own log
    assert len(b.told(Dropped)) == 17 and b.faults == []
