"""Snapshots: the state of a space up to a cut that all members have, signed.

    snapshot   version, stream, sender key, stubs of the last folded frame of every log, document state
    signature  Ed25519 over purpose "snapshot", mesh id, hash(snapshot); 64 bytes, last

The clock of the document state is exactly the stubs' sequences. Each stub is the signed header of a frame, so nobody
invents sequences or chain heads for another; the state itself is believed on the word of its sender, an admitted
member. A snapshot is joined. Only one with exactly the changes that are held here is adopted (``divergence.py``).
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from crdt import Change, CrdtError, Document
from mesh.transport.errors import FrameInvalid, PeerFault
from mesh.transport.frame import STUB_BYTES_MAX, SignedFrame, parse_stub
from mesh.transport.identity import SIGNATURE_BYTES, Identity, Mesh, NodeId, Origin, Suite, verify
from mesh.transport.spool import Bytes, Spool, Spools

PURPOSE = b"snapshot"
VERSION = 1
SNAPSHOT_BYTES_MAX = (4 << 30) - 1  # of a byte string in MessagePack
ORIGINS_MAX = 65_536


class _Parts(msgspec.Struct, frozen=True, array_like=True, gc=False):
    version: int
    stream: Annotated[str, Meta(min_length=1, max_length=128)]
    sender: Annotated[bytes, Meta(min_length=32, max_length=32)]
    stubs: Annotated[list[Annotated[bytes, Meta(max_length=STUB_BYTES_MAX)]], Meta(max_length=ORIGINS_MAX)]
    state: memoryview  # of the bytes it is read from: one call that copies 100 MB stops all threads for 0.1 s


Compute = Callable[..., Any]


def _at_once(size: int, function: Callable[..., Any], *arguments: Any) -> Any:
    return function(*arguments)


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(_Parts).decode


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A space at a cut: ``stubs`` (the last folded frame of each log) and the document's ``state`` there."""

    stream: str
    stubs: Mapping[Origin, SignedFrame]
    state: Bytes  # of ``Document.snapshot``; empty: nothing was folded yet

    def seal(self, identity: Identity, mesh: Mesh, spool: Spools = Spool) -> Bytes:
        """The snapshot as this node vouches for it."""
        ordered = [self.stubs[origin].stub() for origin in sorted(self.stubs)]
        without = _encode(_Parts(VERSION, self.stream, bytes(identity.id), ordered, memoryview(b"")))
        opening = without[:-2] + _bytes_header(len(self.state))
        digest = hashlib.sha256(opening)
        digest.update(self.state)
        return spool().finish((opening, self.state, identity.sign(PURPOSE, mesh.id, digest.digest())))

    @property
    def bare(self) -> Snapshot:
        """It without the state, which may be large: for those who keep it for the stubs."""
        return Snapshot(self.stream, self.stubs, b"")

    def joined(self, other: Snapshot, spool: Spools = Spool) -> Snapshot:
        """Both, in one: of each log what reaches further."""
        stubs = dict(self.stubs)
        for origin, stub in other.stubs.items():
            if origin not in stubs or stub.last > stubs[origin].last:
                stubs[origin] = stub
        if not self.state:
            return Snapshot(self.stream, stubs, other.state)
        document = load(self.state, "join")
        document.join(other.state, events=False, admitted=True)
        return Snapshot(self.stream, stubs, spool().finish(document.snapshot_parts()))

    @classmethod
    def parse(cls, raw: Bytes) -> Snapshot:
        """Read bytes of our own disk, or such as ``check`` let pass. Raises ``PeerFault`` on anything else."""
        try:
            parts = _decode(memoryview(raw)[:-SIGNATURE_BYTES])
            stubs = [parse_stub(stub) for stub in parts.stubs]
        except (msgspec.MsgspecError, FrameInvalid, ValueError) as wrong:
            raise PeerFault(None, f"a snapshot must be well formed ({wrong})") from None
        state = parts.state.cast("B") if parts.state.nbytes else b""  # its length is wrong as msgspec 0.19 makes it
        return cls(parts.stream, {stub.origin: stub for stub in stubs}, state)

    @classmethod
    def check(
        cls, peer: NodeId, stream: str, raw: Bytes, mesh: Mesh, suite: Suite, compute: Compute = _at_once
    ) -> Snapshot:
        """The snapshot ``peer`` sent: signed by it, for this stream, with genuine stubs and a clock that fits them.

        Pure, and slow (40 us a log, and the state is decoded, by ``compute``: see ``Env``): run it off the loop. Raises
        ``PeerFault``.
        """
        if not SIGNATURE_BYTES < len(raw) <= SNAPSHOT_BYTES_MAX:
            raise PeerFault(peer, f"a snapshot of {len(raw)} bytes")
        body, signature = memoryview(raw)[:-SIGNATURE_BYTES], bytes(raw[-SIGNATURE_BYTES:])
        if not verify(suite, peer, PURPOSE, mesh.id, hashlib.sha256(body).digest(), signature):
            raise PeerFault(peer, "a snapshot is signed by its sender")
        try:
            snapshot = cls.parse(raw)
        except PeerFault as fault:
            raise PeerFault(peer, fault.rule) from None
        if snapshot.stream != stream or any(stub.stream != stream for stub in snapshot.stubs.values()):
            raise PeerFault(peer, "a snapshot is of the stream that was asked for")
        if not all(stub.is_vouched or stub.is_authentic(mesh, suite) for stub in snapshot.stubs.values()):
            raise PeerFault(peer, "the stubs in a snapshot are signed by their origins")
        clock = compute(len(snapshot.state), _clock_of, snapshot.state)
        if isinstance(clock, str):
            raise PeerFault(peer, f"a snapshot's state must be one ({clock})")
        if clock != {str(origin): stub.last for origin, stub in snapshot.stubs.items()}:
            raise PeerFault(peer, "a snapshot's state is exactly what its logs say")
        return snapshot


def _bytes_header(size: int) -> bytes:
    """What MessagePack puts before so many bytes."""
    width = 1 if size < 1 << 8 else 2 if size < 1 << 16 else 4
    return bytes((0xC4 + width // 2,)) + size.to_bytes(width, "big")


def _clock_of(state: Bytes) -> dict[str, int] | str:
    """The clock of a document's state, or what is wrong with it."""
    try:
        return dict(load(state, "check").clock)
    except CrdtError as wrong:
        return str(wrong)


def load(state: Bytes, actor: str, clock_ms: Callable[[], int] | None = None,
         on_change: Callable[[Change], None] | None = None) -> Document:  # fmt: skip
    """A document at ``state`` (empty: at the beginning) that writes as ``actor``."""
    if not state:
        return Document(actor, clock_ms, on_change, keep_history=False)
    return Document.load(state, actor=actor, clock_ms=clock_ms, on_change=on_change, keep_history=False)
