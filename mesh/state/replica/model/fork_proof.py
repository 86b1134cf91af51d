"""Proof of equivocation (a forked log): two frames that one writer has signed, and that contradict each other.

An honest origin signs each sequence once, each frame after the one before it. So two frames of one log contradict each
other when both cover a sequence, or when the later one begins where the other ends and names another predecessor.
"""

from collections.abc import Callable
from typing import NamedTuple, Protocol

from gossamer.mesh.base.messages import Evidence
from gossamer.mesh.protocol.effects import Slot
from gossamer.transport.errors import FrameInvalid
from gossamer.transport.frame import NO_LONGER_KNOWN, SignedFrame, parse_stub
from gossamer.transport.identity import Mesh, NodeId, Suite

RULE = "fork evidence must be two signed, conflicting frames of one log"


class Proof(NamedTuple):
    """Two frames, or stubs of frames, that contradict each other; the one that begins first is ``one``."""

    one: SignedFrame
    other: SignedFrame

    @classmethod
    def of(cls, one: SignedFrame, other: SignedFrame) -> Proof | None:
        """Return the proof that two verified frames form, or ``None`` if they do not contradict each other."""
        if (other.first, other.digest) < (one.first, one.digest):
            one, other = other, one
        if (one.origin, one.stream) != (other.origin, other.stream) or one.digest == other.digest:
            return None
        if NO_LONGER_KNOWN in (one.former, other.former):
            return None  # no other node could verify the signature
        overlaps = other.first <= one.last
        breaks_chain = other.first == one.last + 1 and other.previous != one.digest
        return cls(one, other) if overlaps or breaks_chain else None

    @classmethod
    def read(cls, message: Evidence) -> Proof:
        """Parse ``message`` without checking its signatures. Raises ``FrameInvalid``."""
        proof = cls.of(parse_stub(message.one), parse_stub(message.other))
        if proof is None:
            raise FrameInvalid(None, RULE)
        return proof

    def verify(self, mesh: Mesh, suite: Suite) -> None:
        """Raises ``FrameInvalid`` unless its origin signed both."""
        if not (self.one.is_authentic(mesh, suite) and self.other.is_authentic(mesh, suite)):
            raise FrameInvalid(None, RULE)

    @property
    def slot(self) -> Slot:
        return Slot(self.one.stream, self.one.origin)

    @property
    def seq(self) -> int:
        """The first sequence number that is affected."""
        return self.one.first

    @property
    def has_one_predecessor(self) -> bool:
        """Whether both frames follow the same frame, and so show exactly where the histories diverge."""
        return (self.one.first, self.one.previous) == (self.other.first, self.other.previous)

    @property
    def message(self) -> Evidence:
        return Evidence(*sorted((self.one.stub(), self.other.stub())))


def pack(proof: Evidence) -> bytes:
    return len(proof.one).to_bytes(2, "big") + proof.one + proof.other


def unpack(raw: bytes) -> Evidence:
    size = 2 + int.from_bytes(raw[:2], "big")
    return Evidence(raw[2:size], raw[size:])


class ProofHandler(Protocol):
    """The component that owns the forked log, and so handles the proof: the spaces or the topics."""

    def is_proven(self, proof: Proof) -> bool:
        """Whether this fork or an earlier one is known already, so that ``proof`` need not be verified."""

    def on_proof(self, peer: NodeId, proof: Proof) -> None:
        """Handle a verified proof from ``peer``."""


def hear(
    peer: NodeId,
    message: Evidence,
    handler: Callable[[Slot], ProofHandler],
    *,
    mesh: Mesh,
    suite: Suite,
    on_fault: Callable[[NodeId, str], None],
) -> None:
    """Verify a proof that ``peer`` has sent, and pass it to the component that has the log."""
    try:
        proof = Proof.read(message)
        owner = handler(proof.slot)
        if not owner.is_proven(proof):
            proof.verify(mesh, suite)
            owner.on_proof(peer, proof)
    except FrameInvalid as fault:
        on_fault(peer, fault.rule)
