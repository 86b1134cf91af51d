"""Encodes message bodies, and checks them against the type that the handler or the caller expects."""

import inspect
from annotationlib import Format
from collections.abc import (
    AsyncGenerator,
    AsyncIterable,
    AsyncIterator,
    Callable,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import suppress
from dataclasses import is_dataclass
from functools import partial
from itertools import count, islice
from typing import Any, TypeVar, cast, get_args, get_origin

from gossamer.crdt.core.array_parts import array_header
from gossamer.crdt.core.value import pack_unchecked
from gossamer.crdt.typed.hints import has_text, signature_of
from gossamer.mesh.base.bodies import as_type, check_type, encode_typed
from gossamer.mesh.base.errors import HandlerFailed
from gossamer.mesh.messaging.content.received import Encoded, Message, Request
from gossamer.transport.codec import decode_value, encode_value
from gossamer.transport.errors import ValueRefused
from gossamer.transport.identity import NodeId

SLICE_BODIES = 256  # bodies of a batch that are encoded without a pause
DECODED_TOGETHER_MIN = 8  # fewer bodies are decoded faster one by one
INVALID = object()

_STREAMS = (AsyncIterator, AsyncIterable, AsyncGenerator)


class BodyRefused(Exception):
    """A body does not fit the handler's annotation. The text names the field."""


def encode_body(body: Any) -> bytes:
    """Encode a plain or typed value. Raises ``ValueRefused``."""
    if type(body) is Encoded:
        return body.raw
    try:
        return encode_value(body)
    except ValueRefused:
        pass  # the next error, if any, is the one to show
    return encode_typed(body)


def encode_bodies(bodies: Iterable[Any]) -> Iterator[list[bytes]]:
    """Yield the ``encode_body`` of each, in slices. ``ValueRefused`` names the index of the body."""
    if isinstance(bodies, AsyncIterable):
        raise TypeError("publish_many() cannot read an async iterator: collect its bodies into lists first")
    if isinstance(bodies, str | bytes | bytearray | Mapping):
        raise TypeError(f"publish_many() takes a list of bodies, not {type(bodies).__name__}: use publish()")
    is_list = type(bodies) in (list, tuple)
    remaining = iter([*bodies] if is_list else bodies)  # a copy, since other tasks run between two slices
    for start in count(0, SLICE_BODIES):
        part = islice(remaining, SLICE_BODIES)
        raws: list[bytes] = []
        try:
            # A generator may change a body after it has yielded it, so each of those is encoded at once.
            raws.extend(_encode_together([*part]) if is_list else map(encode_body, part))
        except ValueRefused as error:
            raise ValueRefused(error.rule, f"[{start + len(raws)}]{error.path}") from None
        if not raws:
            return
        yield raws


def _encode_together(bodies: list[Any]) -> Iterator[bytes]:
    """Plain values are checked as one list, which runs no Python code for each of them."""
    with suppress(ValueRefused):
        encode_value(bodies)
        return map(pack_unchecked, bodies)
    return map(encode_body, bodies)


def decode_bodies(raws: Sequence[bytes]) -> list[Any]:
    """Decode the bodies of one frame, as one list where possible. Each invalid one becomes ``INVALID``."""
    if len(raws) >= DECODED_TOGETHER_MIN:
        with suppress(ValueRefused):
            bodies = cast(list[Any], decode_value(array_header(len(raws)) + b"".join(raws)))
            # Half a value in one body and the rest in the next would make a valid list too.
            if [*map(pack_unchecked, bodies)] == [*raws]:
                return bodies
    return [*map(_decode_or_invalid, raws)]


def _decode_or_invalid(raw: bytes) -> Any:
    try:
        return decode_value(raw, extended=True)
    except ValueRefused:
        return INVALID


def body_as(value: Any, wanted: Any) -> Any:
    """Convert ``value`` to the type ``wanted``. Raises ``BodyRefused``, or ``TypeError`` for an unsupported type."""
    try:
        return as_type(value, wanted)
    except ValueRefused as error:
        raise BodyRefused(error.rule) from None


def answer_as[T](wanted: type[T], answer: Any, peer: NodeId, name: str) -> T:
    """Convert an answer to the type ``wanted``. Raises ``HandlerFailed``, which names the field that does not fit."""
    try:
        return body_as(answer, wanted)  # type: ignore[no-any-return]
    except BodyRefused as error:
        raise HandlerFailed(peer, name, f"it ran, but its response does not have the expected type: {error}") from None


class BodyType:
    """The type of body that a handler accepts, from an annotation such as ``Request[Order]``.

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
        """Decode a body. Raises ``ValueRefused`` if it is malformed, and ``BodyRefused`` if it has another type."""
        value = decode_value(raw, True)  # also the extended form; a keyword would slow each message
        if self._is_stream:
            raise BodyRefused("Expected a stream of items, got one value - $; send an async iterator")
        return value if self._type is None else body_as(value, self._type)

    def item_converter(self) -> Callable[[Any], Any] | None:
        """Return a function that converts each item of a streamed body, or None if any item is accepted.

        Raises ``BodyRefused`` if the handler expects a single value. The function raises ``ValueError``.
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
        except BodyRefused as error:
            raise ValueError(f"item {number} does not fit the type that the handler expects: {error}") from None


def _body_of(function: Callable[[Any], Any]) -> Any:
    """Return the type of the body in the handler's annotation, or ``Any`` if it has none."""
    try:
        signature = inspect.signature(function, eval_str=True)
    except (NameError, ImportError) as error:
        signature = signature_of(function)
        first = next((parameter.annotation for parameter in signature.parameters.values()), None)
        if has_text(first):
            written = inspect.signature(function, annotation_format=Format.STRING)
            text = next(iter(written.parameters.values())).annotation
            if "[" in str(text):
                raise TypeError(f"cannot resolve the annotation {text!r} of {function!r}: {error}") from None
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
    """Whether the annotation describes a body, where that of a message or request is expected."""
    if annotation in (Message, Request):
        return False
    return annotation in (int, str, float, bytes, bool, list, dict) or is_dataclass(annotation)


def _checked(wanted: Any, function: Callable[[Any], Any]) -> Any:
    """Return ``wanted``, or raise ``TypeError`` if bodies cannot be checked against it."""
    try:
        check_type(wanted)
    except TypeError as error:
        text = str(error).split("\n")[0]
        raise TypeError(f"cannot check bodies against the annotation of {function!r}: {text}") from None
    return wanted
