"""Tells a changed value from one that is only spelled differently, such as 3.4 for 3.40, or a time in another zone.

A new spelling may be what the user wants, or only what a browser has made of a field that was not edited. So it is
stored, but loses to each write that the program has not seen.
"""

from collections.abc import Callable, Hashable
from contextlib import suppress
from decimal import Decimal

import msgspec

from gossamer.crdt.core.hlc import EXPANDED_STAMP
from gossamer.crdt.core.value import Value
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables.shape import REGISTER, Shape


def meaning(shape: Shape, value: Value) -> Hashable:
    """Return a key that is the same for all spellings of a plain value."""
    if type(value) is dict:
        return frozenset((key, meaning(shape.at(key), entry)) for key, entry in value.items())
    if type(value) is list:
        items = (meaning(shape.entries or REGISTER, item) for item in value)
        return frozenset(items) if shape.kind == "set" else tuple(items)
    typed = _typed(shape, value)
    with suppress(ArithmeticError):  # a signalling NaN
        if typed == typed:
            return typed
    return repr(typed)


def is_respelled(shape: Shape, old: Value, new: Value) -> bool:
    """Whether two values of a register, which are stored differently, are equal as numbers or times."""
    return shape.cls is not None and meaning(shape, old) == meaning(shape, new)


def respell(doc: DocumentWriter, shape: Shape, old: Value, new: Value, now: Value, write: Callable[[], None]) -> None:
    """Call ``write`` weakly, unless the register has another value ``now``, or ``new`` would read just like ``old``."""
    if is_respelled(shape, old, now) and repr(_typed(shape, old)) != repr(_typed(shape, new)):
        with doc.weakly(max(doc.hlc.weak(), EXPANDED_STAMP)):
            write()


def is_number(shape: Shape, value: Value) -> bool:
    return type(_typed(shape, value)) in (int, float, Decimal)


def _typed(shape: Shape, value: Value) -> object:
    if shape.cls is not None:
        with suppress(msgspec.ValidationError, ArithmeticError):
            return msgspec.convert(value, shape.cls)
    return value
