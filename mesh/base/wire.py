"""Encodes and decodes link messages."""

from typing import Union

import msgspec

from gossamer.mesh.base.messages import FrameOffer, LinkMessage, kinds
from gossamer.transport.errors import PeerFault
from gossamer.transport.frame import is_large, parse
from gossamer.transport.identity import NodeId

_KINDS = {kind.__struct_config__.tag: kind for kind in kinds()}


class KindUnknown(Exception):
    """A message has a kind that this version does not know. Its sender may be newer, so the link stays open."""

    def __init__(self, kind: int) -> None:
        super().__init__(f"unknown link message kind {kind}")
        self.kind = kind


def _plain(value: object) -> bytes:
    """Encode subclasses of ``bytes``, such as ``NodeId`` and ``Origin``, which msgspec does not accept."""
    if isinstance(value, bytes):
        return bytes(value)
    raise NotImplementedError(f"{type(value).__name__} cannot be sent on a link")


_encoder = msgspec.msgpack.Encoder(enc_hook=_plain)
_decoder: msgspec.msgpack.Decoder[LinkMessage] = msgspec.msgpack.Decoder(Union[tuple(_KINDS.values())])  # noqa: UP007
_raws = msgspec.msgpack.Decoder(list[msgspec.Raw])
_HOPS_AT = 4  # the index of ``Relayed.hops``, after tag, to, sender and number


def encode(message: LinkMessage) -> bytes:
    return _encoder.encode(message)


def frame_or_offer(raw: bytes) -> bytes:
    """Return what to send for a signed frame: the frame itself, or an offer if it is too large for a link."""
    return encode(FrameOffer(parse(raw).stub(), len(raw))) if is_large(raw) else raw


def decode(peer: NodeId, raw: bytes) -> LinkMessage:
    """Decode a message from ``peer``, in time and memory that the size of ``raw`` bounds.

    Raises ``KindUnknown``, or ``PeerFault`` if it is malformed.
    """
    try:
        return _decoder.decode(raw)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError, ValueError) as wrong:
        # Every message begins with a fixarray (0x91 to 0x9F), whose first element is its tag as a positive fixint.
        if len(raw) > 1 and 0x91 <= raw[0] <= 0x9F and raw[1] < 0x80 and raw[1] not in _KINDS:
            raise KindUnknown(raw[1]) from None
        raise PeerFault(peer, f"a link message must be well formed ({wrong})") from None


def with_hops(relayed: bytes, hops: int) -> bytes:
    """Replace ``hops`` in an encoded ``Relayed``. Fields that a newer version has added are kept."""
    fields = _raws.decode(relayed)
    fields[_HOPS_AT] = msgspec.Raw(_encoder.encode(hops))
    return _encoder.encode(fields)
