"""Computes stable hashes of values, which are equal in all processes and versions of Python.

They are stored with tasks. If the digest of a value changed, the next deploy would hold the tasks that have it.
"""

from collections.abc import Callable, Iterable
from enum import Enum
from hashlib import blake2b
from itertools import filterfalse
from typing import Any

from gossamer.crdt.core.dicts import DICTS
from gossamer.crdt.typed.fields import fields_of
from gossamer.crdt.typed.plain import plain

DIGEST_BYTES = 8
VALUES_MAX = 200_000  # in one digest, which is computed on the event loop; a larger value is opaque
DEPTH_MAX = 64  # a deeper value is opaque, and so is one that contains itself

OPAQUE = b"?"
"""The digest of all that is not data, such as a connection or a secret."""


def digest(value: Any, without: Callable[[Any], bool] | None = None) -> bytes:
    """Return the digest of the data in ``value``.

    The order of keys and of a set's items does not count. 1.0 is 1, a tuple is a list, and a model is a dict.
    ``without`` selects items and fields that are left out.
    """
    try:
        form = _Encoder(without).encode(value, 0)
    except Exception:  # noqa: BLE001 - it is beyond the limits, or code of the application has raised
        return OPAQUE
    return OPAQUE if form == OPAQUE else blake2b(form, digest_size=DIGEST_BYTES).digest()


class _Encoder:
    """A prefix-free encoding of values, so that concatenated encodings are unambiguous."""

    def __init__(self, without: Callable[[Any], bool] | None) -> None:
        self._without = without
        self._count = 0

    def encode(self, value: Any, depth: int) -> bytes:
        self._count += 1
        if self._count > VALUES_MAX or depth > DEPTH_MAX:
            raise OverflowError
        match value:
            case Enum():
                return self.encode(value.value, depth + 1)
            case None | bool():
                return b"%r;" % value
            case float() if not value.is_integer():
                return b"f%b;" % value.hex().encode()
            case int() | float():
                return b"i%x;" % int(value)
            case str():
                return _joined(b"s", [value.encode(errors="surrogatepass")])
            case bytes() | bytearray():
                return _joined(b"b", [bytes(value)])
            case list() | tuple():
                return _joined(b"[", self._encode_all(value, depth))
            case set() | frozenset():
                return _joined(b"[", sorted(self._encode_all(value, depth)))
            case _ if isinstance(value, DICTS):
                return _joined(b"{", sorted(self._encode_pair(*pair, depth + 1) for pair in value.items()))
        # ``plain`` would fix the order of a set in a field, and may leave out a field that has its default.
        simpler = fields_of(value)
        if simpler is None:
            try:
                simpler = plain(value)
            except TypeError:
                return OPAQUE
        return self.encode(simpler, depth + 1)

    def _encode_all(self, items: Iterable[Any], depth: int) -> list[bytes]:
        if self._without is not None:
            items = filterfalse(self._without, items)
        return [self.encode(item, depth + 1) for item in items]

    def _encode_pair(self, key: Any, value: Any, depth: int) -> bytes:
        self._count += 1
        return _joined(b"[", [self.encode(key, depth + 1), *self._encode_all([value], depth)])


def _joined(tag: bytes, parts: list[bytes]) -> bytes:
    body = b"".join(parts)
    return b"%b%d:%b" % (tag, len(body), body)
