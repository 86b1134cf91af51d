"""Old names of modules, methods and settings. They still work, with a ``DeprecationWarning``.

This is the part of ``mesh/compat`` that ``crdt`` needs too, since it imports nothing of ``mesh``. Modules are listed in
``OLD_PATHS``. For the rest there are ``Renamed`` and ``with_old_settings``. The names are listed in
``docs/reference/changes.md``.
"""

from __future__ import annotations

import inspect
import sys
import warnings
from collections.abc import Callable, Sequence
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from importlib.abc import Loader
else:
    Loader = object  # on Python 3.11 ``importlib.abc`` loads twenty modules, for each command

T = TypeVar("T")

INSIDE = frozenset({"gossamer", "mesh", "crdt", "sim", "dataclasses"})  # a warning points at the first caller outside


def moved(old_package: str, new_package: str, modules: str) -> dict[str, str]:
    """The rows for ``modules``, separated by spaces, which have kept their names."""
    return {f"{old_package}.{name}": f"{new_package}.{name}" for name in modules.split()}


# ``mesh/compat/old_paths.py`` adds the rows of the other packages.
OLD_PATHS = {
    **moved("crdt", "crdt.core", "actors causal clock errors hlc path removal slots value"),
    **moved("crdt", "crdt.engine", "buffer change digest events garbage history intake packing retirement snapshot"),
    **moved("crdt", "crdt.engine", "writer"),
    **moved("crdt", "crdt.sequence", "author columns difference edits fugue moves nested purge spans union"),
    **moved("crdt", "crdt.types", "bounded counter cursor flag handle list map objects register text"),
    "crdt.cells": "crdt.types.set_elements",
    "crdt.engine.transaction": "crdt.engine.writer",
    "crdt.entries": "crdt.sequence.nested",
    "crdt.plain": "crdt.engine.json_values",
    "crdt.rows": "crdt.types.counter_rows",
    "crdt.sets": "crdt.types.add_wins_set",
    "crdt.strict": "crdt.types.remove_wins_set",
    "crdt.transaction": "crdt.engine.writer",
    "crdt.types.number": "crdt.types.handle",
    "crdt.types.reading": "crdt.types.text",
}


def present_path(module: str) -> str:
    """Where a module of an earlier release is now. Any other name is returned as it is."""
    prefix = module
    while prefix and prefix not in OLD_PATHS:
        prefix = prefix.rpartition(".")[0]
    return OLD_PATHS[prefix] + module.removeprefix(prefix) if prefix else module


class _Alias(Loader):
    """Makes an old path import the same module object as the new one, so that both have the same classes."""

    def __init__(self, new: str, *, warns: bool) -> None:
        self._new = new
        self._warns = warns

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        new = import_module(self._new)
        if hasattr(module, "__path__"):
            # A package keeps its empty path. With that of the new package, Python would load each module again.
            vars(module).update(__getattr__=partial(getattr, new), __all__=getattr(new, "__all__", []))
            return
        if self._warns:
            warnings.warn(f"{module.__name__} is now {self._new}", DeprecationWarning, stacklevel=2)
        sys.modules[module.__name__] = new


def alias_spec(old: str, new: str, *, warns: bool) -> ModuleSpec | None:
    """Return a spec with which importing ``old`` gives the module ``new``, or None if that does not exist."""
    try:
        found = find_spec(new)
    except ModuleNotFoundError:  # its parent package is missing
        return None
    if found is None:
        return None
    is_package = found.submodule_search_locations is not None
    return ModuleSpec(old, _Alias(new, warns=warns), origin=found.origin, is_package=is_package)


class _OldPathFinder:
    """Resolves ``OLD_PATHS``. It comes last, so Python asks it only for modules that no other finder knows."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        new = present_path(name)
        return None if new == name else alias_spec(name, new, warns=True)


sys.meta_path.append(_OldPathFinder())


def warn_renamed(old: str, new: str) -> None:
    """Warn at the line of the program that uses the old name."""
    frame = sys._getframe(1)
    depth = 2
    while frame.f_back is not None and frame.f_globals.get("__name__", "").partition(".")[0] in INSIDE:
        frame = frame.f_back
        depth += 1
    warnings.warn(f"{old} is now {new}", DeprecationWarning, stacklevel=depth)


class Renamed:
    """The old name of an attribute or method: ``lost = Renamed("rejected_writes")`` in the class."""

    def __init__(self, new: str, old: str = "") -> None:
        self._new = new
        self._old = old

    def __set_name__(self, owner: type, name: str) -> None:
        self._old = name

    def __get__(self, thing: Any, owner: type) -> Any:
        warn_renamed(f"{owner.__name__}.{self._old}", self._new)
        return getattr(owner if thing is None else thing, self._new)


def with_old_settings(**names: str) -> Callable[[type[T]], type[T]]:
    """Let a dataclass accept and expose its settings under their old names too, given as ``old="new"``."""

    def decorate(cls: type[T]) -> type[T]:
        create: Any = cls.__init__

        def __init__(self: T, **settings: Any) -> None:
            for old in names.keys() & settings.keys():
                warn_renamed(f"{cls.__name__}({old}=…)", names[old])
                settings[names[old]] = settings.pop(old)
            create(self, **settings)

        signature = inspect.signature(create)
        others = inspect.Parameter("old_names", inspect.Parameter.VAR_KEYWORD)
        __init__.__signature__ = signature.replace(  # type: ignore[attr-defined]
            parameters=[*signature.parameters.values(), others]
        )
        cls.__init__ = __init__  # type: ignore[method-assign, assignment]
        for old, new in names.items():
            setattr(cls, old, Renamed(new, old))
        return cls

    return decorate
