"""Encodes the cutoff of a revocation: the last position in each of a node's logs at which its writes still count.

Clocks cannot decide which writes came before a revocation, since the revoked node dates its own. So the administrator
signs positions, and every node keeps the same writes.

A cutoff is encoded as a MessagePack map from each key to a map from the hash of a log's name to a sequence number.
"""

from collections.abc import Iterable
from functools import lru_cache
from typing import Annotated, TypeAlias

import msgspec

from gossamer.transport.identity import NodeId, Origin, fingerprint

type Position = tuple[str, Origin, int]  # stream, log, and a sequence in it
_Cutoff: TypeAlias = dict[bytes, dict[bytes, Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]]]

_decode = msgspec.msgpack.Decoder(_Cutoff).decode


def pack(keys: Iterable[NodeId], heads: Iterable[Position], earlier: Iterable[bytes] = ()) -> bytes:
    """Encode a cutoff for the logs of ``keys``, which takes about 20 bytes for each log.

    Each log ends at its highest position in ``heads`` and in the ``earlier`` cutoffs.
    """
    cutoff: _Cutoff = {bytes(key): {} for key in sorted(keys)}
    for stream, origin, seq in sorted(heads):
        if seq and origin.node in cutoff:
            cutoff[origin.node][_name(stream, origin)] = seq
    for other in map(_read, sorted(earlier)):
        for key, logs in cutoff.items():
            logs |= {name: seq for name, seq in other.get(key, {}).items() if seq > logs.get(name, 0)}
    return msgspec.msgpack.encode(cutoff)


def position(cutoffs: Iterable[bytes], stream: str, origin: Origin) -> int:
    """Return the sequence number up to which a log counts: the lowest in the cutoffs that name its writer.

    The result is 0 if one of these cutoffs lacks the log, or if no cutoff names the writer.
    """
    name = _name(stream, origin)
    return min((cutoff[origin.node].get(name, 0) for cutoff in map(_read, cutoffs) if origin.node in cutoff), default=0)


def _name(stream: str, origin: Origin) -> bytes:
    return fingerprint(stream.encode(), origin.log)


@lru_cache(64)
def _read(raw: bytes) -> _Cutoff:
    try:
        return _decode(raw)
    except msgspec.MsgspecError:
        return {}
