"""Finds the references to patched functions that were taken before the world, as with ``from random import choice``.

``sim/machine/ambient.py`` replaces attributes of modules while a world is open, but such a reference would still lead
to the original. So the modules of the app and of libraries are searched for them. Python and gossamer are not: where
they keep an original, they mean it. Built-in functions need no search, since ``redirect.py`` changes the objects.
"""

import ctypes
import gc
import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from types import FunctionType, ModuleType
from typing import Any
from weakref import WeakKeyDictionary

from gossamer.mesh.base.own_code import is_own_code
from gossamer.sim.base.place import is_of_library

_IMMUTABLE = 1 << 8  # Py_TPFLAGS_IMMUTABLETYPE

Place = tuple[Any, str]  # an object, and the name of its attribute


class References:
    """The places that refer to some originals: globals, attributes of classes, default arguments and closures."""

    def __init__(self) -> None:
        self._places: WeakKeyDictionary[ModuleType, list[Place]] = WeakKeyDictionary()
        self._searched: tuple[set[int], int] = set(), 0  # the result of ``_state`` after the last search

    def changes(self, replacements: Mapping[int, Any]) -> Iterator[tuple[Any, str, Any]]:
        """Yield each place with its new value. ``replacements`` are by the id of their original."""
        if self._state() != self._searched:  # the search takes milliseconds, so repeat it only after imports
            self._search(replacements)
            self._searched = self._state()
        for module, places in [*self._places.items()]:
            for owner, name in places:
                yield from _change_of(module if owner is None else owner, name, replacements)

    def _state(self) -> tuple[set[int], int]:
        """The number tells that a module was freed, whose id a new one may have."""
        return {*map(id, [*sys.modules.values()])}, len(self._places)

    def _search(self, originals: Collection[int]) -> None:
        for name, module in [*sys.modules.items()]:
            if name.partition(".")[0] in sys.stdlib_module_names or is_own_code(name):
                continue
            file = globals_of(module).get("__file__")
            if not issubclass(type(module), ModuleType) or not isinstance(file, str):
                continue
            if module not in self._places or not is_of_library(file):  # a script still adds to its globals
                self._places[module] = [*_places_in(module, originals)]


def _places_in(module: ModuleType, originals: Collection[int]) -> Iterator[Place]:
    """The owner of a global is None, so that the module can be freed."""
    names = globals_of(module)
    functions = []
    # Types are compared exactly, because ``isinstance`` wakes lazy objects and proxies.
    for name, value in [*names.items()]:
        if id(value) in originals:
            yield None, name
        elif issubclass(type(value), type) and vars(value).get("__module__") == names.get("__name__"):
            for attribute, member in [*vars(value).items()]:
                function = member.__func__ if type(member) in (staticmethod, classmethod) else member
                if id(function) in originals:
                    yield value, attribute
                elif type(function) is FunctionType:
                    functions.append(function)
        elif type(value) is FunctionType and value.__module__ == names.get("__name__"):
            functions.append(value)
    for function in functions:
        if any(id(value) in originals for value in function.__defaults__ or ()):
            yield function, "__defaults__"
        if any(id(value) in originals for value in (function.__kwdefaults__ or {}).values()):
            yield function, "__kwdefaults__"
        for cell in function.__closure__ or ():  # where a dataclass keeps a ``default_factory``
            with suppress(ValueError):  # the cell is empty
                if id(cell.cell_contents) in originals:
                    yield cell, "cell_contents"


def _change_of(owner: Any, name: str, replacements: Mapping[int, Any]) -> Iterator[tuple[Any, str, Any]]:
    value = attribute_of(owner, name)
    if name == "__defaults__":
        yield owner, name, tuple(replacements.get(id(default), default) for default in value or ())
    elif name == "__kwdefaults__":
        yield owner, name, {key: replacements.get(id(default), default) for key, default in (value or {}).items()}
    elif type(value) in (staticmethod, classmethod):
        if id(value.__func__) in replacements:
            yield owner, name, type(value)(replacements[id(value.__func__)])
    elif id(value) in replacements:
        # Unlike a class or a bound method, the replacement would receive ``self``.
        is_static = issubclass(type(owner), type) and type(value) is not FunctionType
        yield owner, name, staticmethod(replacements[id(value)]) if is_static else replacements[id(value)]


def attribute_of(owner: Any, name: str) -> Any:
    """Like ``getattr``, but a ``staticmethod`` stays one. Returns None if there is no such attribute."""
    if issubclass(type(owner), type) and name in vars(owner):
        return vars(owner)[name]
    return getattr(owner, name, None)


def put(kind: type, name: str, value: Any) -> Any:
    """Replace an attribute of a built-in type, which ``setattr`` refuses to do. Returns the previous value."""
    # ``__dict__`` is a read-only proxy. The garbage collector reveals the real dictionary behind it.
    (attributes,) = (referent for referent in gc.get_referents(kind.__dict__) if isinstance(referent, dict))
    before = attributes[name]
    attributes[name] = value
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(kind))  # invalidates Python's cache of attribute look-ups
    return before


def assign(owner: object, name: str, value: object) -> None:
    """Like ``setattr``, but this also works for a built-in type."""
    if isinstance(owner, type) and owner.__flags__ & _IMMUTABLE:
        put(owner, name, value)
    else:
        setattr(owner, name, value)


def globals_of(module: object) -> dict[str, Any]:
    """The globals of any entry of ``sys.modules``. Unlike ``vars``, this does not load a lazy module."""
    with suppress(AttributeError):
        attributes: dict[str, Any] = object.__getattribute__(module, "__dict__")
        return attributes
    return {}
