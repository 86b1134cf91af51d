"""Signed frames: the unit in which changes and published messages are stored and sent.

    header     version u8, kind u8, mesh tag 8, node key 32, log id 8, first u64, items u16, count u32, hlc u64,
               previous frame's hash 16, stream length u8, stream (UTF-8)
    body       MessagePack: an array of ``items`` entries, each encoded when it was made
    signature  Ed25519 over purpose "frame", mesh id, header, hash(body); 64 bytes, last

All integers are big-endian. ``first`` is the sequence number of the first operation, counted from 1, and ``count`` is
the number of operations. The hash chain (``previous``) gives a log a single history: two different frames with the same
sequence number prove that their node has equivocated.

The signature covers the hash of the body, and not the body itself. So a stub, which has that hash in place of the
body, can still be verified.

A frame with a single change of a space may be *large*: larger than what a link carries in one message.

The id of a mesh changes with its secret. Frames and stubs from before such a change are prefixed with a zero byte and
the 16-byte id under which they were signed. Prefixed frames stay on disk, and are never accepted
from a link.
"""

import hashlib
import struct
from collections.abc import Sequence
from typing import Any

from gossamer.crdt.core.array_parts import array_header
from gossamer.transport.base import FRAME_BYTES_MAX, LARGE_FRAME_BYTES_MAX
from gossamer.transport.errors import FrameInvalid
from gossamer.transport.identity import (
    LOG_BEGINS,
    MESH_ID_BYTES,
    SIGNATURE_BYTES,
    Identity,
    Mesh,
    Origin,
    Suite,
    origin_of,
    verify,
)

VERSION = 1
ITEMS_MAX = 4096
STREAM_BYTES_MAX = 128
HASH_BYTES = 16
GENESIS = bytes(HASH_BYTES)  # the ``previous`` of the first frame of a log
PURPOSE = b"frame"
PREFIX_START = b"\0"  # no version is 0, so the first byte shows whether a frame is prefixed
PREFIX_BYTES = 1 + MESH_ID_BYTES
# Stands for the mesh id in the prefix of a frame from a data directory of format 1, which did not keep former ids.
NO_LONGER_KNOWN = bytes(MESH_ID_BYTES)

_HEADER = struct.Struct(">BB8s40sQHIQ16sB")
_VERSION_BYTE = bytes((VERSION,))
_SPAN = struct.Struct(">QHI")  # the fields first, items and count of the header
_SPAN_AT = struct.calcsize(">BB8s40s")
KIND_CHANGES = 1  # the log of a space, which is stored on disk and repaired without a time limit
KIND_TOPIC = 2  # published messages; the log lasts until its node stops, and its frames are kept briefly in memory
BODY_HASH_BYTES = 32
STUB_BYTES_MIN = _HEADER.size + 1 + BODY_HASH_BYTES + SIGNATURE_BYTES
STUB_BYTES_MAX = PREFIX_BYTES + _HEADER.size + STREAM_BYTES_MAX + BODY_HASH_BYTES + SIGNATURE_BYTES


def is_signed_frame(raw: bytes) -> bool:
    """Whether ``raw`` starts like a signed frame. Other messages on a link start with the header of an array."""
    return raw[:1] == _VERSION_BYTE


def kind_of(raw: bytes) -> int:
    """Return the kind in the header of an unchecked frame, or 0 if it is too short to have one."""
    return raw[1] if len(raw) > 1 else 0


def is_large(raw: bytes) -> bool:
    """Whether a frame has to be sent in parts."""
    return len(raw) > FRAME_BYTES_MAX


def _bytes_max(kind: int, items: int) -> int:
    return LARGE_FRAME_BYTES_MAX if kind == KIND_CHANGES and items == 1 else FRAME_BYTES_MAX


class SignedFrame:
    """A frame's bytes in ``raw``, and the fields parsed from them. It is stored and relayed without encoding it again.

    Create one with ``seal``, ``parse`` or ``parse_stub``.
    """

    __slots__ = (
        "_body_at", "_proven", "_signed", "_stub", "count", "digest", "first", "former", "hlc", "is_shared", "items",
        "kind", "last", "mesh_tag", "origin", "place", "previous", "raw", "read", "stream",
    )  # fmt: skip

    _body_at: int
    _proven: tuple[bytes, Suite] | None  # the mesh id and the suite with which its signature was verified
    _signed: bytes
    _stub: bytes
    raw: bytes
    kind: int
    mesh_tag: bytes
    origin: Origin
    stream: str
    first: int
    items: int
    count: int
    last: int  # sequence of the last operation in it
    hlc: int  # its time by the origin's hybrid logical clock; a topic frame has flags in the low bits
    previous: bytes
    digest: bytes  # hash of its stub without a prefix: the next frame's ``previous``, and the chain head
    former: bytes  # the mesh id in its prefix, or empty if it has no prefix
    read: Any  # a cache of the decoded body, for the next reader of this object
    place: Any  # a cache of its position in its log and on disk
    is_shared: bool  # several nodes read this same object, as in the simulator

    @property
    def body(self) -> bytes:
        """The MessagePack array of items."""
        return self.raw[self._body_at : -SIGNATURE_BYTES]

    @property
    def signature(self) -> bytes:
        return self.raw[-SIGNATURE_BYTES:]

    def stub(self) -> bytes:
        """Return the frame without its body: the header, the hash of the body, and the signature.

        The hash of the stub is the head of the chain, so a log can continue after a snapshot has replaced its frames.
        """
        return self._stub

    def is_authentic(self, mesh: Mesh, suite: Suite) -> bool:
        """Whether the frame's origin has signed it for ``mesh``. A prefixed frame is checked by its prefix's id.

        This takes about 40 us, and may be called on any thread.
        """
        return self.mesh_tag == mesh.tag and self.is_signed_under(self.former or mesh.id, suite)

    def is_signed_under(self, mesh_id: bytes, suite: Suite) -> bool:
        """Whether its origin has signed it under ``mesh_id``, regardless of its prefix."""
        if self._proven != (mesh_id, suite):
            if not verify(suite, self.origin[:32], PURPOSE, mesh_id, self._signed, self.signature):
                return False
            self._proven = mesh_id, suite
        return True

    @property
    def is_vouched(self) -> bool:
        """Whether the frame must be accepted on a member's word, because the mesh id of its signature is unknown."""
        return self.former == NO_LONGER_KNOWN and not self.origin.log.startswith(LOG_BEGINS)

    def __repr__(self) -> str:
        return f"SignedFrame({self.stream!r}, {self.origin!r}, {self.first}..{self.last}, {len(self.raw)} B)"


def seal(
    identity: Identity, mesh: Mesh, *, stream: str, log: bytes, first: int, count: int, hlc: int, previous: bytes,
    items: Sequence[bytes], kind: int = KIND_CHANGES,
) -> SignedFrame:  # fmt: skip
    """Sign ``items`` (each encoded already) as the frame that follows ``previous`` in this node's log ``log``.

    Raises ``ValueError`` beyond the size of a frame, ``ITEMS_MAX`` or ``STREAM_BYTES_MAX``, and ``FrameInvalid`` for
    counts that are out of bounds.
    """
    name = stream.encode()
    if not 0 < len(name) <= STREAM_BYTES_MAX or not 0 < len(items) <= ITEMS_MAX:
        raise ValueError(f"a frame must have 1 to {ITEMS_MAX} items and a stream name of 1 to {STREAM_BYTES_MAX} bytes")
    _check_counts(first, len(items), count, hlc)
    origin = Origin.of(identity.id, log)
    header = _HEADER.pack(
        VERSION, kind, mesh.tag, origin, first, len(items), count, hlc, previous, len(name)
    )  # fmt: skip
    body = array_header(len(items)) + b"".join(items)
    head = header + name
    bytes_max = _bytes_max(kind, len(items))
    if len(head) + len(body) + SIGNATURE_BYTES > bytes_max:
        raise ValueError(f"a frame must be at most {bytes_max} bytes")
    signed = head + hashlib.sha256(body).digest()
    signature = identity.sign(PURPOSE, mesh.id, signed)
    frame = SignedFrame()
    frame.raw = head + body + signature
    frame.kind = kind
    frame.mesh_tag = mesh.tag
    frame.origin = origin
    frame.stream = stream
    frame.first = first
    frame.items = len(items)
    frame.count = count
    frame.last = first + count - 1
    frame.hlc = hlc
    frame.previous = previous
    frame.former = b""
    frame.read = None
    frame.place = None
    frame.is_shared = False
    frame._body_at = len(head)
    frame._signed = signed
    _set_stub(frame, b"", signed + signature)
    return frame


def span_of(raw: bytes) -> tuple[int, int]:
    """Return the first and last sequence number of a frame that is known to be valid, ten times faster than parsing."""
    first, _, count = _SPAN.unpack_from(raw, _SPAN_AT + (PREFIX_BYTES if is_prefixed(raw) else 0))
    return first, first + count - 1


def is_prefixed(raw: bytes) -> bool:
    """Whether a frame or stub, parsed before, was signed under a former id of the mesh."""
    return raw.startswith(PREFIX_START)


def prefixed(raw: bytes, mesh_id: bytes) -> bytes:
    """Prefix a frame or stub as signed under ``mesh_id``, a former id of the mesh."""
    return PREFIX_START + mesh_id + raw


def parse(raw: bytes) -> SignedFrame:
    """Read a frame, and check its shape and bounds, but not its signature. Raises ``FrameInvalid``."""
    return _parse(raw)


def _read(raw: bytes) -> SignedFrame:
    frame = _read_header(raw)
    at = PREFIX_BYTES if frame.former else 0
    body_at = frame._body_at
    frame._signed = raw[at:body_at] + hashlib.sha256(raw[body_at:-SIGNATURE_BYTES]).digest()
    _set_stub(frame, raw[:at], frame._signed + raw[-SIGNATURE_BYTES:])
    return frame


def _read_header(raw: bytes) -> SignedFrame:
    """Check and read all but what depends on the hash of the body. The caller sets ``_signed`` and the stub."""
    at = PREFIX_BYTES if raw.startswith(PREFIX_START) else 0
    if len(raw) - at <= _HEADER.size + 1 + SIGNATURE_BYTES:
        raise FrameInvalid(None, f"invalid frame size: {len(raw)} bytes")
    version, kind, tag, origin, first, items, count, hlc, previous, name_len = _HEADER.unpack_from(raw, at)
    if len(raw) - at > FRAME_BYTES_MAX and len(raw) - at > _bytes_max(kind, items):
        raise FrameInvalid(None, f"invalid frame size: {len(raw)} bytes")
    name_at = at + _HEADER.size
    body_at = name_at + name_len
    if version != VERSION or not 0 < name_len <= STREAM_BYTES_MAX or len(raw) <= body_at + SIGNATURE_BYTES:
        raise FrameInvalid(None, "unsupported frame version or layout")
    _check_counts(first, items, count, hlc)
    frame = SignedFrame()
    try:
        frame.stream = str(raw[name_at:body_at], "utf-8")
    except UnicodeDecodeError:
        raise FrameInvalid(None, "a frame's stream name is not UTF-8") from None
    frame.raw = raw
    frame.kind = kind
    frame.mesh_tag = tag
    frame.origin = origin_of(origin)
    frame.first = first
    frame.items = items
    frame.count = count
    frame.last = first + count - 1
    frame.hlc = hlc
    frame.previous = previous
    frame.former = raw[1:at]
    frame.read = None
    frame.place = None
    frame.is_shared = False
    frame._body_at = body_at
    return frame


def _set_stub(frame: SignedFrame, prefix: bytes, stub: bytes) -> None:
    frame._stub = prefix + stub if prefix else stub
    frame._proven = None
    # The digest leaves out the prefix, so that prefixing a frame does not break the chain.
    frame.digest = hashlib.sha256(stub).digest()[:HASH_BYTES]


_parse = _read  # the simulator adds a cache here, because many of its nodes parse the same bytes


def _check_counts(first: int, items: int, count: int, hlc: int) -> None:
    if not 0 < items <= ITEMS_MAX or not items <= count or first < 1 or first + count > 1 << 42 or hlc >= 1 << 63:
        raise FrameInvalid(None, "frame counts or clock are out of bounds")


def parse_stub(raw: bytes) -> SignedFrame:
    """Read the result of ``SignedFrame.stub``. Raises ``FrameInvalid``.

    Its ``body`` has no items. Its ``digest``, ``signature`` and ``is_authentic`` are those of the original.
    """
    if not STUB_BYTES_MIN <= len(raw) <= STUB_BYTES_MAX:
        raise FrameInvalid(None, f"invalid frame stub size: {len(raw)} bytes")
    at = PREFIX_BYTES if is_prefixed(raw) else 0
    split = len(raw) - SIGNATURE_BYTES - BODY_HASH_BYTES
    if at + _HEADER.size + raw[at + _HEADER.size - 1] != split:
        raise FrameInvalid(None, "malformed frame stub")
    frame = _read_header(raw[:split] + b"\xc0" + raw[-SIGNATURE_BYTES:])  # with a dummy body
    frame._signed = raw[at:-SIGNATURE_BYTES]
    _set_stub(frame, raw[:at], raw[at:])
    return frame
