"""Finds the field values that a ``default_factory`` has generated, and adds them to the value that is stored.

A factory such as ``uuid4`` gives another result in each conversion. Once that is stored, all readers get the same.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from gossamer.crdt.core.dicts import DICTS
from gossamer.crdt.typed.differences import differences
from gossamer.crdt.typed.fields import factories_of, fields_of, keys_of
from gossamer.crdt.typed.plain import SCALARS, plain

Keys = tuple[Any, ...]  # the keys and indexes that lead to a part of a plain value


class Made(NamedTuple):
    """A value that a default factory has generated. ``field`` is the same for each object of one class."""

    field: tuple[type, str]
    value: Any


def made_parts(
    given: Any, built: Any, keys: Keys = (), makers: Callable[[type], dict[str, Any]] = factories_of
) -> Iterator[tuple[Keys, Made]]:
    """The parts of ``built`` that factories made when it was converted from the plain value ``given``.

    ``makers`` returns the fields of a class that count, each with its factory.
    """
    cls = type(built)
    if cls in SCALARS:
        return
    fields = fields_of(built)
    pairs: Any
    if getattr(cls, "__pydantic_root_model__", False):
        yield from made_parts(given, built.root, keys, makers)
        return
    if fields is not None and isinstance(given, dict):
        names = keys_of(cls)
        pairs = [(key, given[key], fields[name]) for key in given if (name := names.get(key)) in fields]
        present = {names.get(key) for key in given}
        for name, factory in makers(cls).items():
            if name in fields and name not in present:
                key = name if names.get(name) == name else next(key for key in names if names[key] == name)
                if factory is type(fields[name]) and fields_of(fields[name]) is not None:
                    pairs.append((key, {}, fields[name]))
                else:
                    yield (*keys, key), Made((cls, name), fields[name])
    elif isinstance(given, dict) and isinstance(built, DICTS):
        are_converted = len(given) == len(built) and given.keys() != built.keys()
        found = dict(zip(given, built.values(), strict=True)) if are_converted else built
        pairs = [(key, entry, found[key]) for key, entry in given.items() if key in found]
    elif isinstance(given, list) and isinstance(built, list | tuple) and len(given) == len(built):
        pairs = () if SCALARS.issuperset(map(type, built)) else zip(range(len(given)), given, built, strict=True)
    else:  # a set, a struct with `array_like`, or what a validator made of another shape
        if _has_factories(built):
            yield keys, Made((cls, ""), built)
        return
    for key, one, other in pairs:
        if type(other) not in SCALARS:
            yield from made_parts(one, other, (*keys, key), makers)


def _has_factories(value: Any) -> bool:
    if (fields := fields_of(value)) is not None:
        return bool(factories_of(type(value))) or _has_factories(fields)
    parts = value.values() if isinstance(value, DICTS) else value
    return isinstance(value, (*DICTS, list, tuple, set, frozenset)) and any(map(_has_factories, parts))


def with_parts(given: Any, parts: dict[Keys, Made]) -> Any:
    """``given``, which is changed in place, with ``parts``."""
    top = {None: given}
    for keys, made in parts.items():
        place: Any = top
        path = (None, *keys)
        for key in path[:-1]:
            place = place.setdefault(key, {}) if isinstance(place, dict) else place[key]
        place[path[-1]] = made.value
    return top[None]


def is_equal(one: Made, other: Made | None) -> bool:
    """Whether both have the same value. Objects that cannot be compared count as equal."""
    if other is None:
        return False
    if any(change.dropped or change.is_changed for change in differences(one.value, other.value, is_field=True)):
        return False
    with suppress(TypeError, ValueError):
        return repr(plain(one.value)) == repr(plain(other.value)) or (one.value == other.value) is True
    return True
