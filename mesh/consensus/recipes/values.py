"""The stored form of names, keys and values."""

from __future__ import annotations

from typing import Any

import msgspec

from mesh.base.errors import ValueRefused
from mesh.base.values.converter import converter_of
from mesh.base.values.fields import fields_of
from mesh.base.values.plain import SCALARS, plain
from mesh.consensus.base.backend import refused

NAME_BYTES_MAX = 256
KEY_BYTES_MAX = 1024

_pack, _unpack = msgspec.msgpack.Encoder().encode, msgspec.msgpack.Decoder().decode


def prefix_of(kind: str, name: str) -> bytes:
    """What all keys of that lock, leader or store begin with. No other name gives a prefix of it."""
    raw = encode_text("a name", name, NAME_BYTES_MAX)
    if not raw or b"\0" in raw:
        raise refused(f"a name is not empty, and has no NUL character, unlike {name!r}")
    return b"%s/%s\0" % (kind.encode(), raw)


def encode_text(what: str, text: str, bytes_max: int = KEY_BYTES_MAX) -> bytes:
    """Raises ``TypeError`` and ``ValueRefused``."""
    if not isinstance(text, str):
        raise TypeError(f"{what} is a str, not {text!r:.80}")
    try:
        raw = text.encode()
    except UnicodeEncodeError:
        raise refused(f"{what} is valid Unicode, but {text!r:.80} has a lone surrogate") from None
    if len(raw) > bytes_max:
        raise refused(f"{what} has at most {bytes_max} bytes, not {len(raw)}")
    return raw


def encode_value(value: Any, wanted: Any = Any) -> bytes:
    """MessagePack from which ``decode_value`` makes an equal value. Raises ``ValueRefused`` if there is none."""
    try:
        raw = _pack(plain(value))
        if wanted is Any and type(value) in SCALARS:
            return raw
        back = _decode(raw, wanted)
        if _is_copy(back, value):
            return raw
    except Exception as error:  # serializers and validators of the program raise anything
        raise refused(f"the value cannot be stored ({type(error).__name__}: {error!s:.300})") from error
    raise refused(
        f"{value!r:.100} would come back as {back!r:.100}: use None, bool, int, float, str, bytes, list and dict, "
        "or name its type and those of its fields with `kv(name, values=…)`"
    )


def _is_copy(back: Any, value: Any) -> bool:
    """NaN, and objects of a class without ``__eq__``, are not equal to their copies. So parts are compared too."""
    if back == value or repr(back) == repr(value):
        return True
    if type(back) is not type(value) or type(value) in SCALARS:
        return False
    if isinstance(value, list | tuple):
        return len(back) == len(value) and all(map(_is_copy, back, value))
    if isinstance(value, dict):
        return back.keys() == value.keys() and all(_is_copy(back[key], each) for key, each in value.items())
    fields = fields_of(value)
    return _is_copy(fields_of(back), fields) if fields else bool(plain(back) == plain(value))


def decode_value(key: str, raw: bytes, wanted: Any = Any) -> Any:
    """Raises ``ValueRefused`` if it does not fit ``wanted``."""
    try:
        return _decode(raw, wanted)
    except Exception as error:
        remedy = "Write it again with gossamer" if wanted is Any else "Read it without `values=`, or write it again"
        raise ValueRefused(f"the value of {key!r} cannot be read ({error!s:.300}). {remedy}") from error


def _decode(raw: bytes, wanted: Any) -> Any:
    return _unpack(raw) if wanted is Any else converter_of(wanted).convert(_unpack(raw))
