"""A compact encoding for consecutive additions to a set, in which a change has the set's path only once."""

from collections.abc import Sequence
from itertools import groupby
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from gossamer.crdt.core.causal import Needs, Op
from gossamer.crdt.core.errors import InvalidBytes
from gossamer.crdt.core.path import Path
from gossamer.crdt.types.add_wins_set import Put

UNPACKED_MAX = 1 << 17  # operations of one change: as many as fit when none is packed


class Additions(msgspec.Struct, array_like=True, gc=False, tag=16):
    """``count`` additions to one set that replace no dots. ``elements`` has their canonical bytes, concatenated."""

    path: Path
    count: Annotated[int, Meta(ge=2, le=UNPACKED_MAX)]
    elements: bytes

    def check(self, needs: Needs) -> None:
        """Raise ``InvalidBytes``, which sends ``Change.decode`` to its full check. That unpacks them first."""
        raise InvalidBytes("malformed change: packed set additions must be unpacked first")


def packed(ops: Sequence[Op]) -> Sequence[Any]:
    """Return ``ops`` with runs of additions packed."""
    if len(ops) > UNPACKED_MAX or Put not in map(type, ops):
        return ops
    out: list[Any] = []
    for path, group in groupby(ops, _packs_as):
        run = list(group)
        if path is None or len(run) < 2:
            out += run
        else:
            out.append(Additions(path, len(run), b"".join([op.element for op in run])))  # type: ignore[attr-defined]
    return out


def unpacked(ops: list[Any]) -> list[Op]:
    """Reverse ``packed``. Raises ``InvalidBytes``."""
    if sum(op.count if type(op) is Additions else 1 for op in ops) > UNPACKED_MAX:
        raise InvalidBytes("malformed change: it has too many operations")
    out: list[Op] = []
    for op in ops:
        if type(op) is Additions:
            try:  # with the header of an array before them, msgspec finds their boundaries
                elements = _split(b"\xdd" + op.count.to_bytes(4, "big") + op.elements)
            except (msgspec.MsgspecError, RecursionError) as error:
                raise InvalidBytes(f"malformed packed elements: {error}") from None
            out += [Put(op.path, bytes(element), True, ()) for element in elements]
        else:
            out.append(op)
    return out


def _packs_as(op: Op) -> Path | None:
    return op.path if type(op) is Put and op.present and not op.seen else None


_split = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
