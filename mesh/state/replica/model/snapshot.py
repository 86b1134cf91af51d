"""The snapshot format: the signed state of a space at one position in each log. It replaces the earlier frames.

    snapshot   version, stream, sender key, stubs of the last compacted frame of every log, document state
    signature  Ed25519 over purpose "snapshot", mesh id, hash(snapshot); 64 bytes, last

The clock of the state must equal the sequence numbers of the stubs. Each stub is signed by its writer, so the sender
cannot invent a position in another node's log. The state itself is accepted on trust in the sender, which is a member.
A snapshot is joined with the local state. It replaces that state only if both have equal heads (``divergence.py``).

Pruned logs (``pruning.py``) are the exception: they are in the clock, and have no stub. Their names can be most of the
state, which is then compressed. A stored snapshot of version 1 may have an unsigned stub for a pruned log instead.

A state with paged maps (``crdt.engine.paging``) is the length of their lists of blocks (4 bytes), these lists, and then
the unpaged part. The signature covers the blocks through their digests. They are stored and sent separately.
If damage has left holes in these maps (``crdt.engine.holes``), the state begins with their length and the holes.
"""

import hashlib
import zlib
from collections import ChainMap
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from gossamer.crdt import Change, CrdtError, Document
from gossamer.crdt.core.blocks import Block, Read
from gossamer.crdt.core.paged import no_blocks
from gossamer.crdt.engine import holes, paging
from gossamer.crdt.engine.holes import Coverage, HoleJoin, Holes
from gossamer.crdt.engine.paging import Checkpoint, MapPath, Maps
from gossamer.crdt.engine.snapshot import read as read_state
from gossamer.mesh.state.base.visitors import is_visitor
from gossamer.mesh.state.replica.model.bundle import BundleWriter
from gossamer.transport.errors import FrameInvalid, PeerFault
from gossamer.transport.frame import STUB_BYTES_MAX, SignedFrame, parse_stub
from gossamer.transport.identity import SIGNATURE_BYTES, Identity, Mesh, NodeId, Origin, Suite, verify
from gossamer.transport.spool import Bytes, Spool, Spools

PURPOSE = b"snapshot"
VERSION = 1
VERSION_PRUNED = 2  # some logs have no stub
VERSION_COMPRESSED = 3  # the same, and the state is compressed with zlib
VERSION_PAGED = 4  # some logs may have no stub, and the state has paged maps
VERSION_HOLES = 5  # the same, and these maps have holes
COMPRESSED_BYTES_MAX = 128 << 20  # before compression; enough for a document with the greatest number of actors
COMPRESSED_BYTES_PER_LOG = 1024  # a state is compressed only if it has fewer bytes than this for each pruned log
SNAPSHOT_BYTES_MAX = (4 << 30) - 1  # the longest byte string that MessagePack can encode
ORIGINS_MAX = 65_536


class _Parts(msgspec.Struct, frozen=True, array_like=True, gc=False):
    version: int
    stream: Annotated[str, Meta(min_length=1, max_length=128)]
    sender: Annotated[bytes, Meta(min_length=32, max_length=32)]
    stubs: Annotated[list[Annotated[bytes, Meta(max_length=STUB_BYTES_MAX)]], Meta(max_length=ORIGINS_MAX)]
    state: memoryview  # a view, because one call that copies 100 MB stops all threads for 0.1 s


Compute = Callable[..., Any]


def _at_once(size: int, function: Callable[..., Any], *arguments: Any) -> Any:
    return function(*arguments)


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(_Parts).decode
_decode_maps = msgspec.msgpack.Decoder(list[tuple[MapPath, list[Block]]]).decode


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The ``stubs`` (signed headers) of each log's last compacted frame, and the document's ``state`` there."""

    stream: str
    stubs: Mapping[Origin, SignedFrame]
    state: Bytes  # from ``Document.snapshot``, without ``maps``; empty: nothing was compacted yet
    pruned: Mapping[str, int] = field(default_factory=dict)  # the last sequence of each actor that has no stub
    maps: Maps = field(default_factory=dict)
    blocks: Mapping[bytes, bytes] = field(default_factory=dict)  # those of ``maps`` that this node's disk may lack
    holes: Holes = ()
    is_exact: bool = True  # false for the result of a join that may have undone edits in holes; it is not stored

    def seal(self, identity: Identity, mesh: Mesh, spool: Spools = Spool) -> Bytes:
        """Return the encoded snapshot, signed by this node."""
        ordered = [self.stubs[origin].stub() for origin in sorted(self.stubs)]
        version = VERSION_PRUNED if self.pruned else VERSION
        state = [self.state]
        if self.holes:
            version = VERSION_HOLES
            state = [_with_length(holes.encode(self.holes)), _with_length(_encode(sorted(self.maps.items()))), *state]
        elif self.maps:
            version = VERSION_PAGED
            state = [_with_length(_encode(sorted(self.maps.items()))), *state]
        elif len(self.state) < min(COMPRESSED_BYTES_MAX, len(self.pruned) * COMPRESSED_BYTES_PER_LOG):
            version = VERSION_COMPRESSED
            state = [_compress(self.state)]
        # To avoid a copy of the state, encode an empty one, and replace its two bytes by the real header.
        without = _encode(_Parts(version, self.stream, bytes(identity.id), ordered, memoryview(b"")))
        opening = without[:-2] + _bytes_header(sum(map(len, state)))
        digest = hashlib.sha256(opening)
        for part in state:
            digest.update(part)
        return spool().finish((opening, *state, identity.sign(PURPOSE, mesh.id, digest.digest())))

    @property
    def bare(self) -> Snapshot:
        """A copy without the state, which may be large, for callers that need only the stubs."""
        return replace(self, state=b"", blocks={})

    @property
    def clock(self) -> dict[str, int]:
        """The clock that its state must have."""
        return {str(origin): stub.last for origin, stub in self.stubs.items()} | dict(self.pruned)

    @property
    def coverage(self) -> Coverage:
        return Coverage(self.clock, self.holes)

    def reading(self, read: Read) -> Read:
        """Return a function that reads a block from ``blocks``, or else with ``read``."""
        blocks = self.blocks
        if not blocks:
            return read
        return lambda digest: blocks[digest] if digest in blocks else read(digest)

    def document(
        self,
        actor: str,
        read: Read = no_blocks,
        clock_ms: Callable[[], int] | None = None,
        on_change: Callable[[Change], None] | None = None,
    ) -> Document:
        """Return a document with this state that writes as ``actor``. It calls ``read`` when it needs a block."""
        doc = load(self.state, actor, clock_ms, on_change)
        doc.pager.read = self.reading(read)
        paging.attach(doc, self.maps)
        return doc

    def with_state_of(self, doc: Document, spool: Spools) -> Snapshot:
        """Return a copy with the state of ``doc``, whose large maps become blocks."""
        if not paging.has_large_maps(doc):
            return replace(self, state=spool().finish(doc.snapshot_parts()), maps={})
        return self.at(Checkpoint(doc), doc.pager.read, spool)

    def at(self, checkpoint: Checkpoint, read: Read, spool: Spools) -> Snapshot:
        """Return a copy with the state of ``checkpoint``, which must include its unpaged part."""
        assert checkpoint.unpaged is not None
        written = BundleWriter(spool())
        maps = checkpoint.encode_maps(read, written.write)
        return replace(self, state=checkpoint.unpaged, maps=maps, blocks=written.finish())

    def finished(self) -> dict[str, int]:
        """Return the end of each visitor's log that is closed exactly at its end. Raises ``CrdtError``."""
        if not self.state:
            return {}
        state = read_state(self.state)
        counts = zip(state.actors, state.counts, strict=True)
        return {actor: count for actor, count in counts if state.closed.get(actor) == count and is_visitor(actor)}

    def without(self, pruned: Mapping[str, int]) -> Snapshot:
        """Return a copy with these logs pruned, except those whose stubs reach further."""
        stubs = {origin: stub for origin, stub in self.stubs.items() if stub.last > pruned.get(str(origin), 0)}
        kept = set(map(str, stubs))
        ends = {actor: end for actor, end in pruned.items() if actor not in kept}
        return replace(self, stubs=stubs, pruned=ends)

    def joined(self, other: Snapshot, spool: Spools = Spool, read: Read = no_blocks) -> Snapshot:
        """Return the join of both snapshots. ``read`` reads the blocks that neither of them carries."""
        stubs = dict(self.stubs)
        for origin, stub in other.stubs.items():
            if origin not in stubs or stub.last > stubs[origin].last:
                stubs[origin] = stub
        if not self.state:
            return replace(other, stubs=stubs)
        pruned = dict(self.pruned)
        for actor, end in other.pruned.items():
            pruned[actor] = max(end, pruned.get(actor, 0))
        document = load(self.state, "join")
        joined = Snapshot(self.stream, stubs, b"")
        their_state = other.state
        if self.maps or other.maps or self.holes or other.holes:
            theirs = load(other.state, "join")
            written = BundleWriter(spool())
            sides = paging.PagedState(document, self.maps), paging.PagedState(theirs, other.maps)
            hole_join = HoleJoin(self.coverage, other.coverage)
            maps = hole_join.join_maps(*sides, self.reading(other.reading(read)), written.write)
            blocks = ChainMap[bytes, bytes](written.finish(), self.blocks, other.blocks)  # type: ignore[arg-type]
            joined = replace(joined, maps=maps, blocks=blocks, holes=hole_join.holes, is_exact=hole_join.is_exact)
            their_state = spool().finish(theirs.snapshot_parts())
        document.join(their_state, events=False, admitted=True)
        return replace(joined, state=spool().finish(document.snapshot_parts())).without(pruned)

    @classmethod
    def parse(cls, raw: Bytes) -> Snapshot:
        """Decode a snapshot without checking its signatures. Raises ``PeerFault`` if it is malformed."""
        try:
            parts = _decode(memoryview(raw)[:-SIGNATURE_BYTES])
            stubs = [parse_stub(stub) for stub in parts.stubs]
            state: Bytes = parts.state
            if parts.version == VERSION_COMPRESSED:
                state = _decompress(state)
            maps: Maps = {}
            found: Holes = ()
            if parts.version == VERSION_HOLES:
                section, state = _split_section(state)
                found = holes.decode(section)
            if parts.version in (VERSION_PAGED, VERSION_HOLES):
                section, state = _split_section(state)
                maps = dict(_decode_maps(section))
            signed = {stub.origin: stub for stub in stubs if not (stub.is_vouched and is_visitor(str(stub.origin)))}
            snapshot = cls(parts.stream, signed, state, maps=maps, holes=found)
            if parts.version == VERSION and len(signed) == len(stubs):
                return snapshot
            kept = set(map(str, signed))
            pruned = {actor: end for actor, end in snapshot.finished().items() if actor not in kept}
        except (msgspec.MsgspecError, FrameInvalid, ValueError, CrdtError, zlib.error) as error:
            raise PeerFault(None, f"a snapshot must be well formed ({error})") from None
        return replace(snapshot, pruned=pruned)

    @classmethod
    def check(
        cls,
        peer: NodeId,
        stream: str,
        raw: Bytes,
        mesh: Mesh,
        suite: Suite,
        compute: Compute = _at_once,
        spool: Spools = Spool,
    ) -> Snapshot:
        """Decode a snapshot from ``peer``, and verify its signature, stream, stubs and clock. Raises ``PeerFault``.

        If it names blocks, the caller must still fetch and check them. If it came whole, its large maps become blocks.
        Run it on a thread: it takes 40 us for each log, and decodes the state with ``compute`` (see ``Env``).
        """
        if not SIGNATURE_BYTES < len(raw) <= SNAPSHOT_BYTES_MAX:
            raise PeerFault(peer, f"invalid snapshot size: {len(raw)} bytes")
        body = memoryview(raw)[:-SIGNATURE_BYTES]
        signature = bytes(raw[-SIGNATURE_BYTES:])
        if not verify(suite, peer, PURPOSE, mesh.id, hashlib.sha256(body).digest(), signature):
            raise PeerFault(peer, "a snapshot must be signed by its sender")
        try:
            snapshot = cls.parse(raw)
        except PeerFault as fault:
            raise PeerFault(peer, fault.rule) from None
        if snapshot.stream != stream or any(stub.stream != stream for stub in snapshot.stubs.values()):
            raise PeerFault(peer, "a snapshot must belong to the requested stream")
        if not all(stub.is_vouched or stub.is_authentic(mesh, suite) for stub in snapshot.stubs.values()):
            raise PeerFault(peer, "the stubs in a snapshot must be signed by their origins")
        checked: Snapshot | str | None = compute(len(snapshot.state), _check_state, snapshot, spool)
        if isinstance(checked, str):
            raise PeerFault(peer, checked)
        return checked or snapshot


def _check_state(snapshot: Snapshot, spool: Spools) -> Snapshot | str | None:
    """Return the rule that the state breaks, or a copy whose large maps are blocks, or ``None`` to use it as it is."""
    try:
        doc = load(snapshot.state, "check")
        paging.check_maps(doc, snapshot.maps)
        holes.check(snapshot.coverage)
    except CrdtError as error:
        return f"a snapshot's state must be well formed ({error})"
    if dict(doc.clock) != snapshot.clock:
        return "a snapshot's state must match its logs"
    return snapshot.with_state_of(doc, spool) if not snapshot.maps and paging.has_large_maps(doc) else None


def check_blocks(maps: Maps, clock: Mapping[str, int], blocks: Mapping[bytes, bytes]) -> str | None:
    """Return the rule that the ``blocks`` of a snapshot with this ``clock`` break, if any."""
    try:
        paging.check_blocks(maps, clock, blocks.__getitem__)
    except CrdtError as error:
        return f"a snapshot's blocks must be those that it names, and well formed ({error})"
    return None


def _with_length(section: bytes) -> bytes:
    return len(section).to_bytes(4) + section


def _split_section(state: Bytes) -> tuple[Bytes, Bytes]:
    """Return the section that ``_with_length`` has written at the start of ``state``, and the rest."""
    end = 4 + int.from_bytes(state[:4])
    return state[4:end], state[end:]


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
    """Return MessagePack's header for a byte string of ``size`` bytes: bin 8, bin 16 or bin 32."""
    if size < 1 << 8:
        return b"\xc4" + size.to_bytes(1)
    if size < 1 << 16:
        return b"\xc5" + size.to_bytes(2)
    return b"\xc6" + size.to_bytes(4)


def load(
    state: Bytes,
    actor: str,
    clock_ms: Callable[[], int] | None = None,
    on_change: Callable[[Change], None] | None = None,
) -> Document:
    """Return a document with ``state``, which may be empty, that writes as ``actor``."""
    doc = Document(actor, clock_ms, on_change, keep_history=False)
    doc.reconciles_at_once = False  # nothing may be written while logs are read or compacted
    if state:
        doc.join(state, events=False)
    return doc
