"""Notices changes to the globals of an app's modules. Spawned nodes share those, and real processes do not."""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from types import FunctionType, ModuleType
from typing import Any

from gossamer.sim.base.place import is_of_library

VALUES_MAX = 2000  # how many values nested in one global are compared, breadth first


class ModuleState:
    """Watches the module of ``function``, and the app's modules that it imports.

    ``changed`` holds the globals that any call of ``compare`` has found changed, each as "module.name".
    """

    def __init__(self, function: Callable[..., Any]) -> None:
        self._modules = _modules_of(function)
        self._first = dict(self._fingerprints())
        self.changed: set[str] = set()

    def compare(self) -> None:
        """Add the globals that differ now from the beginning."""
        self.changed.update(name for name, found in self._fingerprints() if self._first.get(name) != found)

    def _fingerprints(self) -> Iterator[tuple[str, list[object]]]:
        for module in self._modules:
            for name, value in vars(module).items():
                if not name.startswith("__") and not isinstance(value, ModuleType):
                    yield f"{module.__name__}.{name}", _fingerprint(value)


def _app_module(value: object) -> ModuleType | None:
    """The app's module that is ``value``, or that defines it or its class."""
    defined = value if isinstance(value, type | FunctionType) else type(value)
    module = value if isinstance(value, ModuleType) else sys.modules.get(defined.__module__)
    if module is None:
        return None
    file = vars(module).get("__file__")
    is_app = not is_of_library(file) if file else module.__name__ == "__main__"
    return module if is_app else None


def _modules_of(function: Callable[..., Any]) -> list[ModuleType]:
    found: list[ModuleType] = []
    pending: list[object] = [function]
    while pending:
        module = _app_module(pending.pop())
        if module is not None and module not in found:
            found.append(module)
            pending += vars(module).values()
    return found


def _fingerprint(root: object) -> list[object]:
    """The content of collections and of the app's objects. A library's object counts by its identity."""
    found: list[object] = []
    values = [root]
    for value in values:  # a breadth-first search, which appends to this list
        parts: Iterable[object] = ()
        if isinstance(value, str | bytes | int):
            found.append(value)
        elif isinstance(value, float):
            found.append(value.hex())  # as text, since NaN is not equal to itself
        elif isinstance(value, dict | list | tuple | set | deque | bytearray):
            found.append(len(value))
            parts = chain.from_iterable(value.items()) if isinstance(value, dict) else value
        else:
            found.append(id(value))
            if not isinstance(value, ModuleType | FunctionType) and _app_module(value) is not None:
                parts = _attributes(value)
        values += islice(parts, VALUES_MAX - len(values))
    return found


def _attributes(value: object) -> list[object]:
    slots = {name: getattr(value, name, None) for name in getattr(type(value), "__slots__", ())}
    return [part for name, part in {**slots, **getattr(value, "__dict__", {})}.items() if not name.startswith("__")]
