"""Encodes the names, keys and values of locks and key-value stores for a ``Backend``."""

from typing import Any

from gossamer.crdt.typed.conversion import Mismatch
from gossamer.crdt.typed.packing import pack, require_size, unpack
from gossamer.crdt.typed.plain import SCALARS
from gossamer.crdt.typed.round_trip import is_copy
from gossamer.mesh.base.errors import ValueRefused
from gossamer.mesh.extensions.consensus.base.backend import TRANSACTION_BYTES_MAX, refused

NAME_BYTES_MAX = 256
KEY_BYTES_MAX = 1024


def prefix_of(kind: str, name: str) -> bytes:
    """What all keys of that lock, leader or store begin with. No other name gives a prefix of it."""
    raw = encode_text("a name", name, NAME_BYTES_MAX)
    if not raw or b"\0" in raw:
        raise refused(f"a name must not be empty or contain a NUL character, got {name!r}")
    return b"%s/%s\0" % (kind.encode(), raw)


def encode_text(what: str, text: str, bytes_max: int = KEY_BYTES_MAX) -> bytes:
    """Raises ``TypeError`` and ``ValueRefused``."""
    if not isinstance(text, str):
        raise TypeError(f"{what} must be a str, got {text!r:.80}")
    try:
        raw = text.encode()
    except UnicodeEncodeError:
        raise refused(f"{what} must be valid Unicode, but {text!r:.80} has a lone surrogate") from None
    if len(raw) > bytes_max:
        raise refused(f"{what} must be at most {bytes_max} bytes, got {len(raw)}")
    return raw


def pack_value(value: Any) -> bytes:
    """The stored form of a typed value. Raises ``ValueRefused`` if there is none."""
    try:
        require_size(value, TRANSACTION_BYTES_MAX)
        return pack(value, limit_depth=False)
    except Mismatch as wrong:
        raise refused(f"the value cannot be stored at `${wrong.path:.200}`: {wrong.rule:.300}") from None


def encode_value(value: Any, wanted: Any = Any) -> bytes:
    """Like ``pack_value``, but refuse a value that would not decode to an equal one."""
    raw = pack_value(value)
    if wanted is Any and type(value) in SCALARS:
        return raw
    try:
        back = unpack(raw, wanted)
        if is_copy(back, value):
            return raw
    except Exception as error:  # comparisons of the program raise anything
        raise refused(f"the value cannot be stored ({error!s:.300})") from error
    raise refused(
        f"{value!r:.100} would come back as {back!r:.100}: use None, bool, int, float, str, bytes, list and dict, "
        "or name its type and those of its fields with `kv(name, values=…)`"
    )


def decode_value(key: str, raw: bytes, wanted: Any = Any) -> Any:
    """Raises ``ValueRefused`` if it does not fit ``wanted``."""
    try:
        return unpack(raw, wanted)
    except Mismatch as error:
        remedy = "Write it again with gossamer" if wanted is Any else "Read it without a type, or write it again"
        raise ValueRefused(f"the value of {key!r} cannot be read ({error!s:.300}). {remedy}") from error
