"""Encodes message bodies, and checks them against the type annotation of the handler."""

from __future__ import annotations

import inspect
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import is_dataclass
from functools import partial
from itertools import count
from typing import Any, TypeVar, cast, get_args, get_origin

import msgspec

from mesh.base.bodies import as_type, check_type, encode_typed
from mesh.messaging.content.received import Encoded, Message, Request
from mesh.transport.codec import decode_value, encode_value
from mesh.transport.errors import ValueRefused
from mesh.transport.frame import array_header

DECODED_TOGETHER_MIN = 8  # fewer bodies are decoded faster one by one
INVALID = object()

_STREAMS = (AsyncIterator, AsyncIterable, AsyncGenerator)
_encode_checked = msgspec.msgpack.Encoder(order="deterministic").encode  # as ``encode_value`` after its checks


class BodyRefused(Exception):
    """A body is not what the handler's annotation says; the text names the field."""


def encode_body(body: Any) -> bytes:
    """The bytes of ``body``, which is any typed value. Raises ``ValueRefused``."""
    if type(body) is Encoded:
        return body.raw
    try:
        return encode_value(body)
    except ValueRefused:
        pass  # the next error, if any, is the one to show
    return encode_typed(body)


def encode_bodies(bodies: list[Any]) -> Iterable[bytes]:
    """``encode_body`` for each. Plain values are checked as one list, which runs no Python code for each of them."""
    with suppress(ValueRefused):
        encode_value(bodies)
        return map(_encode_checked, bodies)
    return map(encode_body, bodies)


def decode_bodies(raws: Sequence[bytes]) -> list[Any]:
    """Decode the bodies of one frame, as one list where possible. Each invalid one becomes ``INVALID``."""
    if len(raws) >= DECODED_TOGETHER_MIN:
        with suppress(ValueRefused):
            bodies = cast(list[Any], decode_value(array_header(len(raws)) + b"".join(raws)))
            # Half a value in one body and the rest in the next would make a valid list too.
            if [*map(_encode_checked, bodies)] == [*raws]:
                return bodies
    return [*map(_decode_or_invalid, raws)]


def _decode_or_invalid(raw: bytes) -> Any:
    try:
        return decode_value(raw, extended=True)
    except ValueRefused:
        return INVALID


def body_as(value: Any, wanted: Any) -> Any:
    """``value`` as a ``wanted``: a dataclass, ``list[int]`` … Raises ``BodyRefused``, and ``TypeError``
    for a type that nothing can be checked against."""
    try:
        return as_type(value, wanted)
    except ValueRefused as wrong:
        raise BodyRefused(wrong.rule) from None


class Wanted:
    """What a handler takes, as its annotation says: ``Request[Order]``, ``Request[AsyncIterator[Order]]``, or anything.

    Raises ``TypeError`` for an annotation that cannot be understood or checked.
    """

    __slots__ = ("_is_stream", "_type")

    def __init__(self, function: Callable[[Any], Any]) -> None:
        wanted = _body_of(function)
        self._is_stream = wanted in _STREAMS or get_origin(wanted) in _STREAMS
        if self._is_stream:
            wanted = (*get_args(wanted), Any)[0]
        self._type = None if wanted is Any or isinstance(wanted, TypeVar) else _checked(wanted, function)

    def read(self, raw: bytes) -> Any:
        """The body in ``raw``. Raises ``ValueRefused``, and ``BodyRefused`` when it is another than is wanted."""
        value = decode_value(raw, True)  # also the extended form; a keyword would slow each message
        if self._is_stream:
            raise BodyRefused("Expected a stream of items, got one value - $; send an async iterator")
        return value if self._type is None else body_as(value, self._type)

    def each(self) -> Callable[[Any], Any] | None:
        """For a body that is streamed: what makes of each item what the handler takes, None if that is the item.

        Raises ``BodyRefused`` for a handler that takes one value; what it gives raises ``ValueError``.
        """
        if self._type is None:
            return None
        if not self._is_stream:
            raise BodyRefused("Expected one value, got a stream of items - $")
        return partial(self._check_item, count(1))

    def _check_item(self, numbers: Iterator[int], value: Any) -> Any:
        number = next(numbers)
        try:
            return body_as(value, self._type)
        except BodyRefused as wrong:
            raise ValueError(f"item {number} does not fit the type that the handler expects: {wrong}") from None


def _body_of(function: Callable[[Any], Any]) -> Any:
    """What is said of the body; ``Any``: nothing."""
    try:
        signature = inspect.signature(function, eval_str=True)
    except NameError as wrong:
        plain = list(inspect.signature(function).parameters.values())[:1]
        if plain and "[" in str(plain[0].annotation):
            raise TypeError(f"cannot resolve the annotation {plain[0].annotation!r} of {function!r}: {wrong}") from None
        return Any  # Request or Message under another name, known to type checkers only: nothing to check
    for parameter in list(signature.parameters.values())[:1]:
        if get_origin(parameter.annotation) in (Message, Request):
            return get_args(parameter.annotation)[0]
        if _is_body(parameter.annotation):
            name = getattr(parameter.annotation, "__name__", parameter.annotation)
            raise TypeError(
                f"{function!r} receives a message or a request, not only its body: "
                f"annotate the parameter as Request[{name}]"
            )
    return Any


def _is_body(annotation: Any) -> bool:
    """Whether it can only be meant for a body."""
    if annotation in (Message, Request):
        return False
    return annotation in (int, str, float, bytes, bool, list, dict) or is_dataclass(annotation)


def _checked(wanted: Any, function: Callable[[Any], Any]) -> Any:
    """``wanted``, if bodies can be checked against it."""
    try:
        check_type(wanted)
    except TypeError as wrong:
        text = str(wrong).split("\n")[0]
        raise TypeError(f"cannot check bodies against the annotation of {function!r}: {text}") from None
    return wanted
