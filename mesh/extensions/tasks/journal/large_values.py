"""The references that entries hold in place of large values."""

from typing import Any

import msgspec
from msgspec import Raw

VALUE_BYTES_MAX = 1 << 30
INLINE_BYTES_MAX = 96 << 10  # a larger value is stored apart from its entry, and read only when it is needed
_REFERENCE_TYPE = 1  # the code of the MessagePack extension that holds a ``Large``
_EXTENSION_MARKERS = frozenset(b"\xc7\xc8\xc9\xd4\xd5\xd6\xd7\xd8")  # the first bytes of "ext" and "fixext"


class Large(msgspec.Struct, frozen=True, array_like=True):
    """The location of a large value: in lines of the record, or in a blob if it comes from format 2."""

    size: int  # in bytes
    first: int = 0  # the number of its first line
    count: int = 0  # the number of its lines
    term: tuple[int, int, int] = (0, 0, 0)  # the ``Term`` in which those lines were written
    blob: str = ""  # the id of the blob, or ""


def reference(large: Large) -> Raw:
    """Return what an entry stores in place of a large value."""
    # No value can contain a MessagePack extension, so none is mistaken for a reference.
    extension = msgspec.msgpack.Ext(_REFERENCE_TYPE, msgspec.msgpack.encode(large))
    return Raw(msgspec.msgpack.encode(extension))


def large_of(stored: Raw) -> Large | None:
    """Return the location that ``stored`` refers to, or None if it is the value itself."""
    marker = memoryview(stored)[0]
    if marker not in _EXTENSION_MARKERS:
        return None
    extension = msgspec.msgpack.decode(stored)
    return msgspec.msgpack.decode(extension.data, type=Large)


def shown(stored: Raw) -> Any:
    """Decode ``stored`` into plain values. A large value that is not loaded is shown by its size or its blob."""
    large = large_of(stored)
    if large is not None:
        return {"$large": large.size or large.blob}
    return msgspec.msgpack.decode(stored)
