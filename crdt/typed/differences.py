"""Finds what a conversion dropped, filled in or changed.

msgspec and pydantic ignore unknown keys and coerce values without an error. Comparing input and result lets
callers reject a lossy conversion, and choose the best option of a union.
"""

from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from typing import Any, NamedTuple

from gossamer.crdt.core.dicts import DICTS
from gossamer.crdt.typed.custom import is_registered
from gossamer.crdt.typed.fields import fields_of, is_model, keys_of
from gossamer.crdt.typed.plain import SCALARS, plain


class Difference(NamedTuple):
    """How the value ``given`` at ``path`` differs from the object of class ``cls`` that it became."""

    path: str
    given: Any
    cls: type
    dropped: tuple[Any, ...] = ()  # the keys that were ignored
    filled: int = 0  # how many fields got their default
    is_changed: bool = False  # it has another class or value now


def differences(
    given: Any,
    built: Any,
    union_members: tuple[type, ...] = (),
    path: str = "",
    is_field: bool = False,
    is_exact: bool = False,
) -> Iterator[Difference]:
    """Where ``built``, which was converted from the plain form of ``given``, differs from it.

    It is no difference that a value takes the type of its annotation, or stays plain where it has none.
    ``is_field``: both are fields of objects of one class, so their values have to be equal too.
    ``is_exact``: it is a difference that a text was read as base64, or that a bytearray became such a text.
    """
    cls = type(built)
    if given is built:
        return
    if is_exact and _is_recoded(given, built):
        yield Difference(path, given, cls, is_changed=True)
        return
    if is_registered(cls) and is_registered(type(given)):
        if type(given) is not cls or (is_field and _is_changed(given, built)):
            yield Difference(path, given, cls, is_changed=True)
        return
    is_complete = not is_exact and type(given) is dict and given and given.keys() == keys_of(cls).keys()
    if is_complete and SCALARS.issuperset(map(type, given.values())):  # the usual case, which has to be fast
        return
    old = fields_of(given)
    new = fields_of(built)
    pairs: list[tuple[str, Any, Any]] = []  # the parts to compare next: step of the path, given part, built part
    if new is not None and old is not None:  # an object became an object
        if not is_same_class(type(given), cls):
            yield Difference(path, given, cls, is_changed=True)
            return
        if dropped := tuple(name for name in old if name not in new):
            yield Difference(path, given, cls, dropped)
        pairs = [(f".{name}", old[name], new[name]) for name in old if name in new]
        is_field = True
    elif isinstance(given, union_members) and not isinstance(built, union_members) and given != built:
        yield Difference(path, given, cls, is_changed=True)
    elif isinstance(given, Enum) and isinstance(built, Enum) and isinstance(given, union_members):
        yield Difference(path, given, cls, is_changed=True)  # members of two enums of numbers or texts may be equal
    elif isinstance(given, DICTS) and new is not None:  # a dict became an object
        keys = keys_of(cls) | {key: key for key in new}
        names = {key: name for key in given if (name := keys.get(key)) is not None and name in new}
        is_opaque = not keys_of(cls) and is_model(cls) and not hasattr(cls, "model_fields")
        if getattr(cls, "__pydantic_root_model__", False):
            pairs = [("", given, built.root)]
        elif not is_opaque:
            dropped = tuple(key for key in given if key not in keys)
            filled = len(new) - len(names)
            if dropped or filled:
                yield Difference(path, given, cls, dropped, filled)
            pairs = [(f".{key}", given[key], new[name]) for key, name in names.items()]
            is_field = False
    elif isinstance(built, DICTS) and (old is not None or isinstance(given, DICTS)):  # either became a dict
        if old is not None:
            given = plain(given)
            if type(given) is not dict:
                return
        if len(built) < len(given):
            yield Difference(path, given, cls, tuple(key for key in given if key not in built))
        if len(built) != len(given) or built.keys() == given.keys():
            pairs = [(f"[{key!r}]", entry, built[key]) for key, entry in given.items() if key in built]
        else:  # the keys were converted
            pairs = [(f"[{key!r}]", given[key], entry) for key, entry in zip(given, built.values(), strict=True)]
        if len(built) == len(given):
            pairs += [("[key]", key, to) for key, to in zip(given, built, strict=True) if is_registered(type(to))]
    elif isinstance(given, list | tuple | set | frozenset):
        pairs = _items(given, built, new)
        if is_field and new is None and (built is None or (hasattr(built, "__len__") and len(built) != len(given))):
            yield Difference(path, given, cls, is_changed=True)
    elif is_field and _is_changed(given, built):
        yield Difference(path, given, cls, is_changed=True)
    for step, one, other in pairs:
        if type(one) not in SCALARS or (is_field and one != other) or (is_exact and type(one) is not type(other)):
            yield from differences(one, other, union_members, path + step, is_field, is_exact)


def _is_recoded(given: Any, built: Any) -> bool:
    if isinstance(given, str) and isinstance(built, bytes | bytearray):
        return built != given.encode()  # as pydantic reads a text
    return isinstance(given, bytearray) and isinstance(built, str)


def _items(given: Any, built: Any, fields: dict[str, Any] | None) -> list[tuple[str, Any, Any]]:
    """The items of a collection, each beside what it became."""
    if fields is not None:  # a named tuple, a struct with `array_like`, or a root model
        if getattr(built, "__pydantic_root_model__", False):
            return [("", given, built.root)]
        built = list(fields.values())
        given = list(given)[len(keys_of(type(built))) - len(built) :] if len(given) > len(built) else given
    elif not isinstance(built, list | tuple | set | frozenset) or _are_same_scalars(given, built):
        return []
    elif isinstance(built, set | frozenset):
        if not isinstance(given, set | frozenset):
            return []
        given = sorted(given, key=lambda item: repr(plain(item)))
        built = sorted(built, key=lambda item: repr(plain(item)))
    return [(f"[{at}]", one, other) for at, (one, other) in enumerate(zip(given, built, strict=False))]


def _are_same_scalars(given: Any, built: Any) -> bool:
    """Whether both have only scalars, and no text can have become bytes."""
    old = set(map(type, given))
    new = set(map(type, built))
    return SCALARS.issuperset(old | new) and not (str in old and bytes in new)


def is_same_class(one: type, other: type) -> bool:
    """Whether both are one class, or two runs of one definition, as in a notebook. The caller compares their fields."""
    one = _origin(one)
    other = _origin(other)
    return one.__qualname__ == other.__qualname__ and one.__module__ == other.__module__


def _origin(cls: type) -> type:
    """``Box`` for pydantic's ``Box[int]``, which is a subclass."""
    return getattr(cls, "__pydantic_generic_metadata__", {}).get("origin") or cls


def _is_changed(given: Any, built: Any) -> bool:
    if type(given) is not type(built):
        return given is None or built is None
    with suppress(TypeError):
        return repr(plain(given)) != repr(plain(built))  # NaN is not equal to itself, nor is an ambiguous local time
    # The field is one that its model leaves out, or converts itself. Arrays and most objects cannot be compared.
    return any("__eq__" in vars(base) for base in type(given).__mro__[:-1]) and (given != built) is True
