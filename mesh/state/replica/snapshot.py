"""Snapshots: the state of a space up to a cut that all members have, signed.

    snapshot   version, stream, sender key, stubs of the last folded frame of every log, document state
    signature  Ed25519 over purpose "snapshot", mesh id, hash(snapshot); 64 bytes, last

The clock of the document state is exactly the stubs' sequences. Each stub is the signed header of a frame, so nobody
invents sequences or chain heads for another; the state itself is believed on the word of its sender, an admitted
member. A snapshot is joined. Only one with exactly the changes that are held here is adopted (``divergence.py``).

Pruned logs (``pruning.py``) are the exception: they are in the clock, and have no stub. Their names can be most of the
state, which is then compressed. A stored snapshot of version 1 may have an unsigned stub for a pruned log instead.
"""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from crdt import Change, CrdtError, Document
from crdt.engine.snapshot import read as read_state
from mesh.state.base.visitors import is_visitor
from mesh.transport.errors import FrameInvalid, PeerFault
from mesh.transport.frame import STUB_BYTES_MAX, SignedFrame, parse_stub
from mesh.transport.identity import SIGNATURE_BYTES, Identity, Mesh, NodeId, Origin, Suite, verify
from mesh.transport.spool import Bytes, Spool, Spools

PURPOSE = b"snapshot"
VERSION = 1
VERSION_PRUNED = 2  # some logs have no stub
VERSION_COMPRESSED = 3  # the same, and the state is compressed with zlib
COMPRESSED_BYTES_MAX = 128 << 20  # of such a state; the names and sums of the most actors that a document can have fit
COMPRESSED_BYTES_PER_LOG = 1024  # in a state with more for each pruned log, their names do not matter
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
    pruned: Mapping[str, int] = field(default_factory=dict)  # the last sequence of each actor that has no stub

    def seal(self, identity: Identity, mesh: Mesh, spool: Spools = Spool) -> Bytes:
        """The snapshot as this node vouches for it."""
        ordered = [self.stubs[origin].stub() for origin in sorted(self.stubs)]
        version = VERSION_PRUNED if self.pruned else VERSION
        state = self.state
        if len(state) < min(COMPRESSED_BYTES_MAX, len(self.pruned) * COMPRESSED_BYTES_PER_LOG):
            version = VERSION_COMPRESSED
            state = _compress(state)
        without = _encode(_Parts(version, self.stream, bytes(identity.id), ordered, memoryview(b"")))
        opening = without[:-2] + _bytes_header(len(state))
        digest = hashlib.sha256(opening)
        digest.update(state)
        return spool().finish((opening, state, identity.sign(PURPOSE, mesh.id, digest.digest())))

    @property
    def bare(self) -> Snapshot:
        """It without the state, which may be large: for those who keep it for the stubs."""
        return Snapshot(self.stream, self.stubs, b"", self.pruned)

    def finished(self) -> dict[str, int]:
        """The last sequence of each visitor whose log is closed exactly there. Raises ``CrdtError``."""
        if not self.state:
            return {}
        state = read_state(self.state)
        counts = zip(state.actors, state.counts, strict=True)
        return {actor: count for actor, count in counts if state.closed.get(actor) == count and is_visitor(actor)}

    def without(self, pruned: Mapping[str, int]) -> Snapshot:
        """It with these logs pruned, except those whose stubs reach further."""
        stubs = {origin: stub for origin, stub in self.stubs.items() if stub.last > pruned.get(str(origin), 0)}
        kept = set(map(str, stubs))
        ends = {actor: end for actor, end in pruned.items() if actor not in kept}
        return Snapshot(self.stream, stubs, self.state, ends)

    def joined(self, other: Snapshot, spool: Spools = Spool) -> Snapshot:
        """Both, in one: of each log what reaches further."""
        stubs = dict(self.stubs)
        for origin, stub in other.stubs.items():
            if origin not in stubs or stub.last > stubs[origin].last:
                stubs[origin] = stub
        if not self.state:
            return Snapshot(self.stream, stubs, other.state, other.pruned)
        pruned = dict(self.pruned)
        for actor, end in other.pruned.items():
            pruned[actor] = max(end, pruned.get(actor, 0))
        document = load(self.state, "join")
        document.join(other.state, events=False, admitted=True)
        return Snapshot(self.stream, stubs, spool().finish(document.snapshot_parts())).without(pruned)

    @classmethod
    def parse(cls, raw: Bytes) -> Snapshot:
        """Read bytes of our own disk, or such as ``check`` let pass. Raises ``PeerFault`` on anything else."""
        try:
            parts = _decode(memoryview(raw)[:-SIGNATURE_BYTES])
            stubs = [parse_stub(stub) for stub in parts.stubs]
            # Its length is wrong as msgspec 0.19 makes it.
            state: Bytes = parts.state.cast("B") if parts.state.nbytes else b""
            if parts.version == VERSION_COMPRESSED:
                state = _decompress(state)
            signed = {stub.origin: stub for stub in stubs if not (stub.is_vouched and is_visitor(str(stub.origin)))}
            snapshot = cls(parts.stream, signed, state)
            if parts.version == VERSION and len(signed) == len(stubs):
                return snapshot
            kept = set(map(str, signed))
            pruned = {actor: end for actor, end in snapshot.finished().items() if actor not in kept}
        except (msgspec.MsgspecError, FrameInvalid, ValueError, CrdtError, zlib.error) as wrong:
            raise PeerFault(None, f"a snapshot must be well formed ({wrong})") from None
        return cls(parts.stream, signed, state, pruned)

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
        if clock != {str(origin): stub.last for origin, stub in snapshot.stubs.items()} | dict(snapshot.pruned):
            raise PeerFault(peer, "a snapshot's state is exactly what its logs say")
        return snapshot


def _compress(state: Bytes) -> bytes:
    # Names are random letters, in which short matches cost more than they save.
    compressor = zlib.compressobj(strategy=zlib.Z_FILTERED)
    return compressor.compress(state) + compressor.flush()


def _decompress(compressed: Bytes) -> bytes:
    decompressor = zlib.decompressobj()
    state = decompressor.decompress(compressed, COMPRESSED_BYTES_MAX)
    if not decompressor.eof:
        raise ValueError(f"its compressed state is incomplete, or has more than {COMPRESSED_BYTES_MAX} bytes")
    return state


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
    doc = Document(actor, clock_ms, on_change, keep_history=False)
    doc.reconciles_at_once = False  # nothing may be written while logs are read or folded
    if state:
        doc.join(state, events=False)
    return doc
