"""Replaces functions that the app has bound before the world began, as with ``from random import choice``.

``sim/machine/ambient.py`` replaces attributes of modules while a world is open, but a reference that was taken earlier
would still lead to the original. So the app's modules are searched for such references. This is never undone, which is
safe because a replacement calls its original outside of a world. Built-in functions are handled by ``redirect.py``.
"""

from __future__ import annotations

import ctypes
import gc
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from types import FunctionType, ModuleType
from typing import Any

from gossamer.sim.base.place import is_of_library

_IMMUTABLE = 1 << 8  # Py_TPFLAGS_IMMUTABLETYPE

ReplacementsById = Mapping[int, Any]  # replacements, by the id of their original


def rebind(replacements: ReplacementsById) -> None:
    """Replace the references to the originals in all modules of the program under test."""
    for module in list(sys.modules.values()):
        file = getattr(module, "__file__", None)
        if isinstance(module, ModuleType) and isinstance(file, str) and not is_of_library(file):
            for name, value in list(vars(module).items()):
                if id(value) in replacements:
                    setattr(module, name, replacements[id(value)])
                elif getattr(value, "__module__", None) == module.__name__:
                    for function in _functions(value, replacements):
                        _rebind_function(function, replacements)


def find_globals(wanted: object) -> list[tuple[ModuleType, str]]:
    """Return the module and name of each global that refers to ``wanted``, also in libraries."""
    modules = [module for module in list(sys.modules.values()) if isinstance(module, ModuleType)]
    return [(module, name) for module in modules for name, value in list(vars(module).items()) if value is wanted]


def _functions(value: Any, replacements: ReplacementsById) -> Iterator[FunctionType]:
    """Yield ``value`` if it is a function. If it is a class, rebind its attributes and yield its methods."""
    if isinstance(value, FunctionType):
        yield value
    elif isinstance(value, type):
        for name, attribute in list(vars(value).items()):
            if id(attribute) in replacements:
                # Unlike a built-in or a bound method, the replacement would receive ``self``.
                setattr(value, name, staticmethod(replacements[id(attribute)]))
                continue
            function = getattr(attribute, "__func__", attribute)
            if isinstance(function, FunctionType):
                yield function


def _rebind_function(function: FunctionType, replacements: ReplacementsById) -> None:
    """Rebind the default arguments and the closure, which is where a dataclass keeps a ``default_factory``."""
    defaults = function.__defaults__ or ()
    if any(id(value) in replacements for value in defaults):
        function.__defaults__ = tuple(replacements.get(id(value), value) for value in defaults)
    keywords = function.__kwdefaults__ or {}
    if any(id(value) in replacements for value in keywords.values()):
        function.__kwdefaults__ = {name: replacements.get(id(value), value) for name, value in keywords.items()}
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # the cell is empty
            if id(cell.cell_contents) in replacements:
                cell.cell_contents = replacements[id(cell.cell_contents)]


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
