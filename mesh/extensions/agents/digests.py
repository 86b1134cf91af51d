"""Digests of values and of code, which are equal in all processes and versions of Python.

They are stored with tasks. If the digest of a value changed, the next deploy would hold the tasks that have it.
"""

from __future__ import annotations

import inspect
import linecache
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from enum import Enum
from functools import partial
from hashlib import blake2b
from types import CodeType, FunctionType
from typing import Any

from crdt.typed.fields import fields_of
from crdt.typed.plain import plain

DIGEST_BYTES = 8
VALUES_MAX = 200_000  # in one digest, which is computed on the event loop; a larger value is opaque
DEPTH_MAX = 64  # a deeper value is opaque, and so is one that contains itself
FUNCTIONS_MAX = 64  # that one fingerprint follows through closures

OPAQUE = b"?"
"""The digest of all that is not data, such as a connection or a secret."""


def digest(value: Any) -> bytes:
    """Return the digest of the data in ``value``.

    The order of keys and of a set's items does not count. 1.0 is 1, a tuple is a list, and a model is a dict.
    """
    try:
        form = _Encoder().encode(value, 0)
    except Exception:  # noqa: BLE001 - it is beyond the limits, or code of the application has raised
        return OPAQUE
    return OPAQUE if form == OPAQUE else blake2b(form, digest_size=DIGEST_BYTES).digest()


class _Encoder:
    """Gives each value a form that is not the beginning of another, so that forms can be joined."""

    def __init__(self) -> None:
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
            case dict():
                return _joined(b"{", sorted(self._encode_all(value.items(), depth)))
        # ``plain`` would fix the order of a set in a field, and may leave out a field that has its default.
        simpler = fields_of(value)
        if simpler is None:
            try:
                simpler = plain(value)
            except TypeError:
                return OPAQUE
        return self.encode(simpler, depth + 1)

    def _encode_all(self, items: Iterable[Any], depth: int) -> list[bytes]:
        return [self.encode(item, depth + 1) for item in items]


def _joined(tag: bytes, parts: list[bytes]) -> bytes:
    body = b"".join(parts)
    return b"%b%d:%b" % (tag, len(body), body)


def code_fingerprint(function: Callable[..., Any]) -> bytes:
    """Return a digest of the source of the function's module, and of the data that is bound to the function now."""
    parts = []
    functions: list[Any] = [function]
    # The list grows in this loop. Behind a decorator, the function of the application is in a closure.
    for current in functions:
        for value in _ingredients(inspect.unwrap(current)):
            if not isinstance(value, FunctionType | partial) and not inspect.ismethod(value):
                parts.append(digest(value))
            elif value not in functions and len(functions) < FUNCTIONS_MAX:
                functions.append(value)
    return digest(parts)


def _ingredients(function: Any) -> Iterator[Any]:
    """Yield the values and the other functions that define ``function``."""
    if isinstance(function, partial):
        yield from (function.func, *function.args, function.keywords)
    elif inspect.ismethod(function):
        yield from (function.__func__, function.__self__)
    elif not isinstance(function, FunctionType):
        yield from (type(function).__call__, function)
    else:
        code = function.__code__
        # The line distinguishes two functions of one module.
        yield code.co_firstlineno
        yield _source_of(function) or _compiled_form(code, function.__globals__)
        yield from (function.__defaults__, function.__kwdefaults__)
        for cell in function.__closure__ or ():
            with suppress(ValueError):  # the variable has no value yet
                yield cell.cell_contents


def _source_of(function: FunctionType) -> str:
    file = function.__code__.co_filename
    if file.startswith("<"):
        return ""
    linecache.checkcache(file)
    return "".join(linecache.getlines(file, function.__globals__))


def _compiled_form(code: CodeType, module: dict[str, Any]) -> list[Any]:
    """Describe code without a source, as after ``exec``. Only this form depends on the version of Python."""
    constants = [_compiled_form(value, module) if isinstance(value, CodeType) else value for value in code.co_consts]
    settings = [module[name] for name in code.co_names if isinstance(module.get(name), str | int | float | tuple)]
    return [code.co_code, code.co_names, constants, settings]
