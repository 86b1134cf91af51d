"""Checks that a value survives being stored and read again, so that a loss is an error at the time of the write."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from gossamer.crdt.core.dicts import DICTS
from gossamer.crdt.typed.conversion import Mismatch
from gossamer.crdt.typed.converter import converter_of
from gossamer.crdt.typed.custom import is_registered
from gossamer.crdt.typed.differences import Difference
from gossamer.crdt.typed.fields import fields_of, has_fields, keys_of
from gossamer.crdt.typed.packing import describe, pack, parts_of, unpack
from gossamer.crdt.typed.plain import SCALARS, plain

_BUILT_IN = SCALARS | {*DICTS, list, tuple, set, frozenset}


def changes(value: Any, back: Any, wanted: Any) -> Iterable[Difference]:
    """How ``back``, which was read as ``wanted``, differs from the ``value`` that was stored."""
    converter = converter_of(wanted)
    # A dict that becomes a structure may be JSON, whose texts are meant as base64.
    may_be_json = converter.has_structures and not has_fields(type(value))
    is_exact = (converter.has_bytes and not may_be_json) or type(value) is bytearray
    return converter.changes(value, back, is_exact=is_exact) if converter.can_lose or is_exact else ()


def refuse_losses(found: Iterable[Difference]) -> None:
    """Raise ``Mismatch`` for the first difference that drops or changes something."""
    try:
        loss = next((change for change in found if change.dropped or change.is_changed), None)
    except Exception as error:
        raise Mismatch(f"the value cannot be compared with its stored form ({describe(error)})") from error
    if loss is not None:
        raise _explain_loss(loss)


def refuse_unresolved(value: Any, wanted: Any) -> None:
    """Raise ``Mismatch`` if an object in ``value`` would come back as a plain value, since its type is not defined."""
    unresolved = converter_of(wanted).unresolved
    if unresolved and _count_objects(unpack(pack(value), wanted)) < _count_objects(value):
        raise Mismatch(f"an object would come back as a plain value, since {unresolved[0].reason}")


def _count_objects(value: Any) -> int:
    parts = [value]
    for part in parts:  # a breadth-first search, which appends to this list
        parts += (inner for _, inner in parts_of(part))
    return sum(type(part) not in _BUILT_IN for part in parts)


def check_objects(value: Any, path: str = "") -> None:
    """Raise ``Mismatch`` if an object in ``value`` would lose a field, even for a reader that names its class.

    This is for values stored without an annotation. A class can exclude a field, or reset it when it is read.
    """
    cls = type(value)
    if is_registered(cls):
        return
    if has_fields(cls):
        refuse_unresolved(value, cls)
        back = unpack(pack(value), cls)
        refuse_losses(change._replace(path=path + change.path) for change in changes(value, back, cls))
        return
    for step, part in parts_of(value):
        if type(part) not in SCALARS:
            check_objects(part, path + step)


def is_damage(change: Difference) -> bool:
    """Whether an object has lost a field, or a value is another one now.

    These do not count: an annotation selects some keys of a dict, all fields of an object pass to another class, or a
    value stays plain.
    """
    if isinstance(change.given, DICTS):
        return change.is_changed
    fields = fields_of(change.given)
    if type(change.given) is change.cls or type(change.given) in (*SCALARS, bytearray):
        return True
    if fields is not None and has_fields(change.cls):
        return not fields.keys() <= set(keys_of(change.cls).values())
    return bool(change.dropped) or change.cls is not type(plain(change.given))


def is_copy(back: Any, value: Any) -> bool:
    """Whether ``value`` has come back equal. This asks for more than no loss: a list is no copy of a tuple."""
    with suppress(ValueError):  # the comparison of two arrays is neither true nor false
        if back == value:
            return True
    # NaN, and objects of a class without `__eq__`, are not equal to their copies. So parts are compared too.
    if repr(back) == repr(value):
        return True
    if type(back) is not type(value) or type(value) in SCALARS:
        return False
    if isinstance(value, list | tuple):
        return len(back) == len(value) and all(map(is_copy, back, value))
    if isinstance(value, DICTS):
        return back.keys() == value.keys() and all(is_copy(back[key], entry) for key, entry in value.items())
    fields = fields_of(value)
    return is_copy(fields_of(back), fields) if fields else bool(plain(back) == plain(value))


def _explain_loss(loss: Difference) -> Mismatch:
    old = type(loss.given).__name__
    new = loss.cls.__name__
    if loss.dropped:
        return Mismatch(f"the field `{loss.dropped[0]}` would be lost", loss.path, "declare it, or leave it out")
    if isinstance(loss.given, str | bytearray) and loss.cls in {str, bytes, bytearray} - {type(loss.given)}:
        reason = f"a `{old}` would come back as `{new}`, by way of base64"
        return Mismatch(reason, loss.path, "convert it with `encode()` or `decode()`")
    if fields_of(loss.given) is not None or (type(loss.given) not in SCALARS and type(loss.given) is not loss.cls):
        remedy = f"annotate it as `{old}`, or as a union whose members have different fields"
        return Mismatch(f"a `{old}` would come back as `{new}`", loss.path, remedy)
    remedy = "its class must not exclude the field, or change it again when it is read"
    return Mismatch("the field would come back with another value", loss.path, remedy)
