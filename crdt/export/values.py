"""Converts the parsed JSON of an export to typed values (``Content``) and record metadata (``Marks``).

It checks every limit of a document, so that no write of a restore is refused for its value.
"""

import base64
import math
from collections.abc import Callable
from typing import Any

import msgspec

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import DEPTH_MAX, Value, canonical, check_key, pack
from gossamer.crdt.export.content import COUNTERS, DEFAULT, FLAGS, PLAIN, SETS, Content
from gossamer.crdt.export.encoder import has_tag
from gossamer.crdt.export.records import Marks
from gossamer.crdt.export.scanner import Duplicate
from gossamer.crdt.types.counter import AMOUNT_MAX

INCREMENTS_MAX = 1 << 16  # for all sums beyond 64 bits; a number with some digits too many would take years to reach
_JSON_TYPES = {dict: "an object", list: "an array", str: "a string", int: "an integer", bool: "true or false"}
_SCALARS: dict[str, Callable[[str], Value]] = {
    "bytes": lambda text: base64.b64decode(text, validate=True),
    "int": int,
    "float": float,
}


def convert[T](node: Any, expected: type[T]) -> T:
    _check_unique(node)
    try:
        return msgspec.convert(node, expected)
    except (msgspec.ValidationError, UnicodeError) as wrong:
        raise InvalidValue(str(wrong)) from None


def decode_marks(node: Any) -> Marks:
    marks = convert(node, Marks)
    for path, _ in marks.parts:
        check_path(path)
    for run in marks.items:
        for path in (run.path, *run.fields):
            check_path(path)
        pack([list(field) for field in run.fields])  # they have to fit one mark
        if not 0 <= run.start < run.end:
            raise InvalidValue(f"the range of items from {run.start} to {run.end} is not valid")
    return Marks(marks.state, tuple(sorted(marks.parts)), tuple(sorted(marks.items)))


def check_path(path: tuple[str, ...]) -> None:
    if len(path) > DEPTH_MAX:
        raise InvalidValue(f"path has more than {DEPTH_MAX} keys")
    for key in path:
        check_key(key)


class ValueDecoder:
    """Decodes the values of one export."""

    def __init__(self) -> None:
        self._increments = 0

    def content(self, node: Any, plain_kind: str, depth: int) -> Content:
        """Decode one value. ``plain_kind`` is the type of an untagged value at this position."""
        kind, inner = _untagged(node)
        if kind is None and isinstance(node, dict | list):
            kind = "map" if isinstance(node, dict) else "list"
        elif kind is None or kind in _SCALARS:
            kind = plain_kind
            inner = node
        elif kind == PLAIN:
            kind = plain_kind
        if depth > DEPTH_MAX and kind != PLAIN:
            raise InvalidValue(f"objects are nested deeper than {DEPTH_MAX} levels")
        return Content(kind, self._value(kind, inner, depth))

    def _value(self, kind: str, node: Any, depth: int) -> Any:
        if kind in ("register", PLAIN, DEFAULT):
            return _packed(node)
        if kind == "map":
            return self._children(_require(node, dict, kind), depth + 1)
        if kind == "list":
            elements = enumerate(_require(node, list, kind))
            return [_below(index, self.content, element, PLAIN, depth + 1) for index, element in elements]
        if kind in (*SETS, "multi"):
            elements = enumerate(_require(node, list, kind))
            return sorted({_below(index, _packed, element) for index, element in elements})
        if kind in COUNTERS:
            return self._total(kind, node)
        if kind in FLAGS:
            return _require(node, bool, kind)
        if kind == "text":
            canonical(_require(node, str, kind))
            return node
        raise InvalidValue(f"unknown type {'$' + kind!r:.40}")

    def _children(self, nodes: dict[str, Any], depth: int) -> dict[str, Content]:
        children = {}
        for key in sorted(nodes):
            check_key(key)
            child = _below(key, self.content, nodes[key], "register", depth)
            if not child.is_empty:
                children[key] = child
        return children

    def _total(self, kind: str, node: Any) -> int:
        total = _require(_plain(node), int, kind)
        if kind == "bounded" and total < 0:
            raise InvalidValue("a bounded counter cannot be negative")
        self._increments += abs(total) // AMOUNT_MAX
        if self._increments > INCREMENTS_MAX:
            raise InvalidValue(f"counter of {total.bit_length()} bits is too large: an export's total limit is 79 bits")
        return total


def _packed(node: Any) -> bytes:
    return pack(_plain(node))


def _plain(node: Any) -> Value:
    tag, inner = _untagged(node)
    if tag in _SCALARS:
        text = _require(inner, str, tag)
        try:
            return _SCALARS[tag](text)
        except ValueError:
            raise InvalidValue(f"{text!r:.40} is not valid for ${tag}") from None
    if tag not in (None, "dict"):
        raise InvalidValue(f"{f'${tag}'!r:.40} is not allowed in a plain value")
    if isinstance(node, dict):
        return {key: _below(key, _plain, child) for key, child in _require(inner, dict, "dict").items()}
    if isinstance(node, list):
        return [_below(index, _plain, element) for index, element in enumerate(node)]
    if isinstance(node, float) and math.isinf(node):
        raise InvalidValue('the number is too large for a float; infinity is {"$float": "inf"}')
    return node


def _untagged(node: Any) -> tuple[str | None, Any]:
    """The tag without its ``$`` and what it encloses, or None and ``node``."""
    _check_unique(node)
    if not isinstance(node, dict) or not has_tag(node):
        return None, node
    if len(node) > 1:
        raise misplaced_tag(list(node))
    ((key, inner),) = node.items()
    _check_unique(inner)
    return key[1:], inner


def misplaced_tag(keys: list[str]) -> InvalidValue:
    return InvalidValue(f"a type tag (a key that begins with $) must be the only key of its object, got {keys!r:.80}")


def repeated_key(key: str) -> InvalidValue:
    return InvalidValue(f"the key {key!r:.80} appears twice")


def _check_unique(node: Any) -> None:
    if isinstance(node, Duplicate):
        raise repeated_key(node.key)


def _require[T](node: Any, expected: type[T], tag: str) -> T:
    if type(node) is not expected:
        raise InvalidValue(f"${tag} must be {_JSON_TYPES[expected]}, got {node!r:.40}")
    return node


def _below[T](step: str | int, read: Callable[..., T], *arguments: Any) -> T:
    """Call ``read``, and add ``step`` to the path of its error."""
    try:
        return read(*arguments)
    except InvalidValue as wrong:
        wrong.below(step)
        raise
