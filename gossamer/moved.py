"""Old names of modules, methods and settings since 0.1. They still work, with a ``DeprecationWarning``.

Modules are listed in ``old_paths``: ``sim.nemesis`` is ``sim.chaos.nemesis``. The finder is asked only for modules that
no other one knows. For the rest there are ``Renamed`` and ``with_old_settings``. ``docs/renamed.md`` lists the names.
"""

from __future__ import annotations

import inspect
import sys
import warnings
from collections.abc import Callable, Sequence
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, TypeVar

from gossamer.old_paths import OLD_PATHS

if TYPE_CHECKING:
    from importlib.abc import Loader
else:
    Loader = object  # on Python 3.11 ``importlib.abc`` loads twenty modules, for each command

TRANSPORT = Path(__file__).parents[1] / "transport" / "__init__.py"
INSIDE = frozenset({"gossamer", "mesh", "crdt", "sim", "dataclasses"})  # where no program is warned


def present_path(module: str) -> str:
    """Where a module of an earlier release is now. Any other name is returned as it is."""
    prefix = module
    while prefix and prefix not in OLD_PATHS:
        prefix = prefix.rpartition(".")[0]
    return OLD_PATHS[prefix] + module.removeprefix(prefix) if prefix else module


class _Alias(Loader):
    """Loads an old path as the very module of the new one, so that both have the same classes."""

    def __init__(self, new: str, *, warns: bool) -> None:
        self._new = new
        self._warns = warns

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        new = import_module(self._new)
        if hasattr(module, "__path__"):
            # A package keeps its empty path. With that of the new package, Python would load each module again.
            vars(module).update(__getattr__=partial(getattr, new), __all__=new.__all__)
            return
        if self._warns:
            warnings.warn(f"{module.__name__} is now {self._new}", DeprecationWarning, stacklevel=2)
        sys.modules[module.__name__] = new


class _Finder:
    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if fullname == "mesh.transport":  # a source tree without the symbolic link
            return spec_from_file_location(fullname, TRANSPORT)
        # Our ``transport`` is a second name that stays. Unlike a program's package of that name, it has no path.
        is_transport = fullname.startswith("transport.") and not path
        new = present_path(f"mesh.{fullname}" if is_transport else fullname)
        if new == fullname or (found := find_spec(new)) is None:
            return None
        loader = _Alias(new, warns=new != f"mesh.{fullname}")
        return ModuleSpec(
            fullname, loader, origin=found.origin, is_package=found.submodule_search_locations is not None
        )


sys.meta_path.append(_Finder())


def alias_transport(package: str) -> None:
    """If ``package`` is being imported as ``transport``, give it the modules of ``mesh.transport``."""
    if package == "transport":
        sys.modules[package].__path__ = []  # Python then finds no module in it, and asks the finder
        for name in sys.modules[package].__all__:
            import_module(f"transport.{name}")


T = TypeVar("T")


def warn_renamed(old: str, new: str) -> None:
    """Warn at the line of the program that uses the old name."""
    frame, depth = sys._getframe(1), 2
    while frame.f_back is not None and frame.f_globals.get("__name__", "").partition(".")[0] in INSIDE:
        frame, depth = frame.f_back, depth + 1
    warnings.warn(f"{old} is now {new}", DeprecationWarning, stacklevel=depth)


class Renamed:
    """The old name of an attribute or method: ``lost = Renamed("rejected_writes")`` in the class."""

    def __init__(self, new: str, old: str = "") -> None:
        self._new, self._old = new, old

    def __set_name__(self, owner: type, name: str) -> None:
        self._old = name

    def __get__(self, thing: Any, owner: type) -> Any:
        warn_renamed(f"{owner.__name__}.{self._old}", self._new)
        return getattr(owner if thing is None else thing, self._new)


def with_old_settings(**names: str) -> Callable[[type[T]], type[T]]:
    """Let a dataclass of settings accept and have them under old names too: ``old="new"``."""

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
