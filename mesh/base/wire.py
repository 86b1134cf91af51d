"""Encodes and decodes link messages."""

from __future__ import annotations

from typing import Union

import msgspec

from mesh.base.messages import LinkMessage, kinds
from mesh.transport.errors import PeerFault
from mesh.transport.identity import NodeId

_KINDS = {each.__struct_config__.tag: each for each in kinds()}


class KindUnknown(Exception):
    """A well-formed message of a kind this version does not know: nobody's fault, and not handled."""

    def __init__(self, kind: int) -> None:
        super().__init__(f"a link message of the unknown kind {kind}")
        self.kind = kind


def _plain(value: object) -> bytes:
    """msgspec knows ``bytes`` but not its kin (``NodeId``, ``Origin``)."""
    if isinstance(value, bytes):
        return bytes(value)
    raise NotImplementedError(f"{type(value).__name__} does not go on a link")


_encoder = msgspec.msgpack.Encoder(enc_hook=_plain)
_decoder: msgspec.msgpack.Decoder[LinkMessage] = msgspec.msgpack.Decoder(Union[tuple(_KINDS.values())])  # noqa: UP007
_raws = msgspec.msgpack.Decoder(list[msgspec.Raw])
_HOPS_AT = 4  # of the array: behind tag, to, sender and number


def encode(message: LinkMessage) -> bytes:
    """The bytes of one link message."""
    return _encoder.encode(message)


def decode(peer: NodeId, raw: bytes) -> LinkMessage:
    """The message in ``raw``. Raises ``KindUnknown``, or ``PeerFault`` when it is none; in time and memory bounded by
    ``raw``."""
    try:
        return _decoder.decode(raw)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError, ValueError) as wrong:
        # An array whose first entry is a small number: a message, of some kind.
        if len(raw) > 1 and 0x91 <= raw[0] <= 0x9F and raw[1] < 0x80 and raw[1] not in _KINDS:
            raise KindUnknown(raw[1]) from None
        raise PeerFault(peer, f"a link message must be well formed ({wrong})") from None


def with_hops(relayed: bytes, hops: int) -> bytes:
    """The bytes of a ``Relayed`` with another number of hops; whatever else a newer version put in stays."""
    fields = _raws.decode(relayed)
    fields[_HOPS_AT] = msgspec.Raw(_encoder.encode(hops))
    return _encoder.encode(fields)
