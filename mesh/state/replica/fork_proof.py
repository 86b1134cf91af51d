"""The proof that a log has two histories: two signed frames of it that contradict each other.

An honest origin signs each sequence once, each frame after the one before it. So two frames of one log contradict each
other when both cover a sequence, or when the later one begins where the other ends and names another predecessor.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, Protocol

from mesh.base.messages import Evidence
from mesh.protocol.effects import Slot
from mesh.transport.errors import FrameInvalid
from mesh.transport.frame import NO_LONGER_KNOWN, SignedFrame, parse_stub
from mesh.transport.identity import Mesh, NodeId, Suite

RULE = "evidence is two genuine frames of one log that contradict each other"


class Proof(NamedTuple):
    """Two frames, or stubs of frames, that contradict each other; the one that begins first is ``one``."""

    one: SignedFrame
    other: SignedFrame

    @classmethod
    def of(cls, one: SignedFrame, other: SignedFrame) -> Proof | None:
        """What two genuine frames prove to everybody, if anything."""
        if (other.first, other.digest) < (one.first, one.digest):
            one, other = other, one
        if (one.origin, one.stream) != (other.origin, other.stream) or one.digest == other.digest:
            return None
        if NO_LONGER_KNOWN in (one.former, other.former):
            return None
        follows = other.first == one.last + 1 and other.previous != one.digest
        return cls(one, other) if other.first <= one.last or follows else None

    @classmethod
    def read(cls, message: Evidence) -> Proof:
        """What ``message`` says. Raises ``FrameInvalid``; the signatures are not looked at yet."""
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
        """Whose log of which stream."""
        return Slot(self.one.stream, self.one.origin)

    @property
    def seq(self) -> int:
        """From here on nothing of the log is one history."""
        return self.one.first

    @property
    def has_one_predecessor(self) -> bool:
        """Whether it shows the very place where the histories part: all who hold it agree on that."""
        return (self.one.first, self.one.previous) == (self.other.first, self.other.previous)

    @property
    def message(self) -> Evidence:
        """To be told, and kept."""
        return Evidence(*sorted((self.one.stub(), self.other.stub())))


def pack(proof: Evidence) -> bytes:
    """A proof as it is kept on disk."""
    return len(proof.one).to_bytes(2, "big") + proof.one + proof.other


def unpack(raw: bytes) -> Evidence:
    """What ``pack`` made."""
    size = 2 + int.from_bytes(raw[:2], "big")
    return Evidence(raw[2:size], raw[size:])


class Judge(Protocol):
    """The room whose log it is."""

    def is_proven(self, proof: Proof) -> bool:
        """Whether as much is known of that log already: then nothing is verified."""

    def on_proof(self, peer: NodeId, proof: Proof) -> None:
        """``peer`` proved it."""


def hear(
    peer: NodeId, message: Evidence, judge: Callable[[Slot], Judge], *, mesh: Mesh, suite: Suite,
    on_fault: Callable[[NodeId, str], None],
) -> None:  # fmt: skip
    """``peer`` says that somebody signed two histories."""
    try:
        proof = Proof.read(message)
        services = judge(proof.slot)
        if not services.is_proven(proof):
            proof.verify(mesh, suite)
            services.on_proof(peer, proof)
    except FrameInvalid as fault:
        on_fault(peer, fault.rule)
