"""Gives a process its own entries of ``sys.modules``, during its turns.

The test's copy of an installed package is hidden only once the process imports that package. Until then, code that
the test runs on the host may need it, and the turns pay nothing for it.
"""

import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

from gossamer.sim.base.place import is_of_library
from gossamer.sim.loop.bound import globals_of
from gossamer.sim.process.annotations import evaluate_annotations
from gossamer.sim.process.app_modules import AppModules, file_of, is_installed, package_of, spec_of


class OwnModules:
    """The modules of one process, which are in ``sys.modules`` from ``enter`` to ``leave``.

    ``outside`` runs a block in the real world.
    """

    def __init__(self, app: AppModules, outside: Callable[[], AbstractContextManager[None]]) -> None:
        self.app = app
        self.is_entered = False
        self._outside = outside
        self._own: dict[str, ModuleType] = {}  # as of the end of the last turn
        self._hidden: dict[str, ModuleType] = {}  # the test's copies, during a turn
        self._verdicts: dict[str, bool] = {}  # by top-level package: whether it is loaded anew
        self._claimed = {*map(package_of, app.reloaded)}  # the packages whose copies in the test are hidden
        # What the last look at the test's ``sys.modules`` has found. It is repeated only when their number changes.
        self._of_test: set[str] = set()
        self._by_package: dict[str, list[str]] = {}
        self._to_hide: list[str] = []
        self._shared_parts: list[str] = []  # the shared modules of packages that are loaded anew
        self._size = 0  # of ``sys.modules`` in this turn, unless the process has imported something

    def enter(self) -> None:
        modules = sys.modules
        if len(modules) != len(self._of_test):
            self._review()
        if self._to_hide:
            self._hidden = _popped(modules, self._to_hide)
        if self._own:
            modules.update(self._own)
        self._size = len(modules)
        self.is_entered = True

    def leave(self) -> None:
        modules = sys.modules
        names = self._own if len(modules) == self._size else self._own_names()
        if names or self._own:
            self._own = _popped(modules, names)
        if self._hidden:
            modules.update(self._hidden)
        self.is_entered = False

    @contextmanager
    def as_test(self) -> Iterator[None]:
        """Run the block in the real world, with the test's modules. Shared code must not keep those of a process."""
        self.leave()
        try:
            with self._outside():
                yield
        finally:
            self.enter()

    def all(self) -> dict[str, ModuleType]:
        return {name: sys.modules[name] for name in self._own_names()} if self.is_entered else {**self._own}

    def of_test(self, name: str) -> ModuleType | None:
        """During a turn: the test's copy of a module that the process loads anew, if it has one."""
        return self._hidden.get(name)

    def is_library_of_test(self, names: dict[str, Any]) -> bool:
        """During a turn: whether these are the globals of the test's copy of a library that processes load anew."""
        name = names.get("__name__")
        if name not in self._of_test:
            return False
        module = self._hidden.get(name, sys.modules.get(name))
        file = file_of(module)
        return globals_of(module) is names and self.reloads(name, file) and is_of_library(file)

    def claim(self, package: str) -> None:
        """During a turn, before the process imports a package: hide the test's copy, unless it is shared."""
        if package in self._claimed:
            return
        self._claimed.add(package)
        if package in self._by_package and (package not in self._of_test or self._reloads_package(package)):
            self.leave()
            self._sort_out(self._by_package[package])
            self.enter()

    def on_load(self, spec: ModuleSpec) -> bool:
        """During a turn, before a module is loaded: return whether the process keeps it for itself."""
        if "." not in spec.name:
            self._judge(spec.name, spec)
        is_own = self.reloads(spec.name, spec.origin or "")
        if is_own:
            self._size = -1
        return is_own

    def bind_shared(self, package: ModuleType) -> None:
        """Give a new copy of a package its shared modules, as their first import did for an earlier copy."""
        names = globals_of(package)
        for name in self._shared_parts:
            parent, _, child = name.rpartition(".")
            if parent == names.get("__name__") and name in sys.modules:
                names.setdefault(child, sys.modules[name])

    def reloads(self, name: str, file: str) -> bool:
        return self.app.reloads(name, file, with_package=self._reloads_package(package_of(name)))

    def _reloads_package(self, package: str) -> bool:
        if package not in self._verdicts:
            if package not in sys.modules:
                return False
            self._judge(package, spec_of(sys.modules[package]))
        return self._verdicts[package]

    def _judge(self, package: str, spec: ModuleSpec | None) -> None:
        is_imported = package in self._of_test
        if spec is None:
            self._verdicts[package] = False
        else:
            with self._outside():
                self._verdicts[package] = self.app.reloads_package(spec, is_imported=is_imported)

    def _own_names(self) -> list[str]:
        """During a turn: the names of the process's modules, also those that it has put there itself."""
        new = sys.modules.keys() - self._of_test - self._own.keys()
        new.update(self._hidden.keys() & sys.modules.keys() - self._own.keys())
        kept = [name for name in self._own if name in sys.modules]
        return kept + [name for name in sorted(new) if self.reloads(name, file_of(sys.modules[name]))]

    def _review(self) -> None:
        """Between turns: find the modules to hide among those that the test has imported since the last call."""
        new = sys.modules.keys() - self._of_test
        self._of_test = {*sys.modules}
        packages = {name: package_of(name) for name in new}
        for name, package in packages.items():
            self._by_package.setdefault(package, []).append(name)
        if not self.app.keeps_imported:
            # The project's packages are hidden from the start, since frameworks look them up without an import.
            specs = (spec_of(sys.modules[name]) for name in new - sys.stdlib_module_names if "." not in name)
            self._claimed.update(spec.name for spec in specs if spec is not None and not is_installed(spec))
        self._sort_out([name for name, package in packages.items() if package in self._claimed])

    def _sort_out(self, names: list[str]) -> None:
        """Between turns: note which of these modules of the test are hidden, and which stay beside the process's."""
        for name in sorted(sys.modules.keys() & names):
            if self.reloads(name, file_of(sys.modules[name])):
                self._to_hide.append(name)
                if not is_of_library(file_of(sys.modules[name])):
                    with self._outside():
                        evaluate_annotations(sys.modules[name])
            elif self._verdicts.get(package_of(name), True):
                self._shared_parts.append(name)


def _popped(modules: dict[str, ModuleType], names: Iterable[str]) -> dict[str, ModuleType]:
    return {name: modules.pop(name) for name in names if name in modules}
