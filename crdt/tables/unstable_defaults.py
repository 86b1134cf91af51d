"""Warns of a field that older records lack, and whose ``default_factory`` gives them another value at each read."""

from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from typing import Any, NamedTuple

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables import host
from gossamer.crdt.typed.conversion import Mismatch
from gossamer.crdt.typed.converter import Converter
from gossamer.crdt.typed.defaults import Keys, Made, made_parts
from gossamer.crdt.typed.fields import factories_of, keys_of
from gossamer.crdt.typed.packing import pack


class _FirstRead(NamedTuple):
    """What a factory has made at the place ``keys``, when the record ``plain`` was read."""

    plain: Value
    keys: Keys
    stored: bytes


class UnstableDefaults:
    """Compares what the factories of one model make for stored records. It logs once for each field."""

    def __init__(self, converter: Converter, convert: Callable[[Value], Any]) -> None:
        self._convert = convert
        self._first: dict[tuple[type, str], _FirstRead] = {}
        self._settled: set[tuple[type, str]] = set()
        root = converter.root
        inner = [part for form in converter.forms for part in (*form.parts, *(field.form for field in form.fields))]
        self._is_nested = any(factories_of(form.cls) for form in inner if form.kind in ("structure", "model"))
        # The stored keys of the record's own fields that have a factory.
        self._keys = {key for key, name in keys_of(root.cls).items() if name in factories_of(root.cls)}

    def note(self, plain: Value, record: Any) -> None:
        """Look at a ``record`` that was read from ``plain``."""
        if type(plain) is not dict or (self._keys <= plain.keys() and not self._is_nested):
            return
        for keys, made in made_parts(plain, record):
            _, name = made.field
            if not name or made.field in self._settled:
                continue
            first = self._first.get(made.field)
            if first is None:
                self._first[made.field] = _FirstRead(deepcopy(plain), keys, _stored(made))
            elif first.stored != _stored(made):
                self._settle(made.field, first)

    def _settle(self, field: tuple[type, str], first: _FirstRead) -> None:
        """Read the first record again, since a default may also differ because it follows from other fields."""
        cls, name = field
        self._settled.add(field)
        with suppress(InvalidValue):
            again = dict(made_parts(first.plain, self._convert(first.plain))).get(first.keys)
            if again is not None and _stored(again) != first.stored:
                host.warn(
                    f"older records do not store the field {cls.__name__}.{name}, and its `default_factory` gives them "
                    "another value at each read: store one with `fill`, or give the field a constant default"
                )


def _stored(made: Made) -> bytes:
    """Return the packed value, since the program may change the object. It is empty for one that is never stored."""
    try:
        return pack(made.value)
    except Mismatch:
        return b""
