"""The globals that a hosted process has of its own: the app's modules, ``sys.argv``, ``sys.path`` and variables."""

from __future__ import annotations

import importlib
import logging
import os
import sys
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from types import ModuleType
from typing import Any

from sim.base.place import is_of_library
from sim.process.scheduler import Scheduler
from sim.process.stand_ins import Function, stand_in
from sim.process.threads import adapt_anyio

_NEVER = ("gossamer", "conftest", "__main__")  # are loaded anew, wherever they lie


class AppModules:
    """Tells the app's modules from libraries: those below ``folder`` or in ``reloaded``, but not in ``shared``."""

    def __init__(self, folder: Path, reloaded: Collection[str], shared: Collection[str]) -> None:
        self._folder = folder.resolve()
        self._reloaded = tuple(f"{name}." for name in reloaded)
        self._shared = tuple(f"{name}." for name in (*shared, *_NEVER))
        self._seen: set[str] = set()
        self.names: set[str] = set()

    def refresh(self) -> None:
        """Add those that were imported since the last call."""
        for name in sys.modules.keys() - self._seen:
            self._seen.add(name)
            if self._is_of_app(name):
                self.names.add(name)

    def is_named(self, name: str) -> bool:
        """Whether the module is in one of the packages ``reloaded``."""
        return f"{name}.".startswith(self._reloaded)

    def _is_of_app(self, name: str) -> bool:
        if f"{name}.".startswith(self._shared):
            return False
        if self.is_named(name):
            return True
        attributes = getattr(sys.modules.get(name), "__dict__", {})  # ``getattr`` would import lazy ones
        file = attributes.get("__file__")
        if file is None and "__path__" in attributes:  # a namespace package
            return self._folder.joinpath(*name.split(".")).is_dir()
        if not isinstance(file, str) or not file.endswith(".py") or is_of_library(file):
            return False
        return Path(file).resolve().is_relative_to(self._folder)


class Globals:
    """A context manager that swaps the globals of one process with those of the test, for one turn of a thread."""

    def __init__(self, app: AppModules | None, argv: Sequence[str], variables: Mapping[str, str]) -> None:
        self.app = app
        self._modules: dict[str, ModuleType] = {}
        self._size = -1  # of ``sys.modules`` after the last swap
        self._main = sys.modules["__main__"]
        self._argv = [*argv]
        self._path = [*sys.path]
        environ: Any = os.environ
        given = {environ.encodekey(name): environ.encodevalue(value) for name, value in variables.items()}
        self._variables = {**environ._data, **given}
        self._log_handlers = [*logging.root.handlers]

    def _swap(self, *_: object) -> None:
        modules = sys.modules
        environ: Any = os.environ
        sys.argv, self._argv = self._argv, sys.argv
        sys.path, self._path = self._path, sys.path
        environ._data, self._variables = self._variables, environ._data
        modules["__main__"], self._main = self._main, modules["__main__"]
        logging.root.handlers, self._log_handlers = self._log_handlers, logging.root.handlers
        if self.app is None:
            return
        if len(modules) != self._size:
            self.app.refresh()
        others = {name: modules.pop(name) for name in self.app.names if name in modules}
        modules.update(self._modules)
        self._modules = others
        self._size = len(modules)

    __enter__ = __exit__ = _swap


@stand_in(vars(importlib)["_bootstrap"], "_load_unlocked")
def _import(scheduler: Scheduler, original: Function, spec: Any) -> Any:
    """A library is imported once for all runs. So that happens in the real world, or the first run would differ."""
    own = None if scheduler.current is None or scheduler.process is None else scheduler.process.globals
    is_reloaded = isinstance(own, Globals) and own.app is not None and own.app.is_named(spec.name)
    if is_reloaded or not is_of_library(spec.origin or ""):
        return original(spec)
    with scheduler.outside():
        module = original(spec)
    adapt_anyio()
    return module
