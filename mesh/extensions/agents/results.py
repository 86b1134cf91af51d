"""Converts the result of a call or a task to the type that the caller gave as ``returns=``."""

from collections.abc import Sequence
from typing import Any, NamedTuple, get_origin

from gossamer.crdt.typed.converter import converter_of
from gossamer.crdt.typed.custom import NumpyArray
from gossamer.crdt.typed.hints import type_name
from gossamer.crdt.typed.plain import plain
from gossamer.mesh.extensions.agents.errors import UnexpectedResult
from gossamer.mesh.messaging.content.part import is_parts


class Marked(NamedTuple):
    """A serialized result, and whether it was a ``Part`` or a list of them (None if unknown, as in data format 2).

    A call with ``returns=Marked`` returns this.
    """

    value: Any
    is_parts: bool | None


def marked(value: Any) -> Marked:
    """Convert what a function has returned or yielded to its wire form. Raises ``TypeError``."""
    return Marked(plain(value), is_parts(value))


def split_batch(value: Any, returns: Any, source: str) -> Any:
    """Return the rows of ``value`` if it is an array, as plain values that fit ``returns``. Other values stay."""
    if not isinstance(value, dict) or value.keys() != NumpyArray.__required_keys__:
        return value
    try:
        import numpy as np
    except ImportError:
        raise ValueError(f"{source} has returned an array: install numpy on this machine, or return a list") from None
    array = as_type(value, np.ndarray, source)
    if array.ndim < 2 or (get_origin(returns) or returns) in (None, Any, list, tuple, Sequence):
        return array.tolist()
    return [plain(row) for row in array]


def as_type(value: Any, returns: Any, source: str) -> Any:
    """``value``, which consists of plain values, as the type ``returns``; unchanged if that is None. Raises
    ``UnexpectedResult``, which names ``source``."""
    if returns is None or returns is Any:
        return value
    try:
        return converter_of(returns).convert(value)
    except Exception as wrong:  # validators of the application raise anything
        raise UnexpectedResult(source, type_name(returns), str(wrong), value) from wrong
