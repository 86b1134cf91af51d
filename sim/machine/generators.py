"""Seeds the ``Random`` objects that installed libraries have made at their import, as aiohttp does for its masks.

Those of the app and the test are left alone, since they may have a seed of their own.
"""

import sys
from collections.abc import Iterator
from random import Random
from types import BuiltinFunctionType, FunctionType, MethodType
from typing import Any

from gossamer.mesh.base.own_code import is_own_code
from gossamer.sim.base.place import is_of_library
from gossamer.sim.base.seed import Seed

_SPARED = {"hypothesis", *sys.stdlib_module_names}

_searched: set[str] = set()  # names of modules; a search of all of them is too slow to repeat for each world
_found: dict[Random, None] = {}


class LibraryGenerators:
    """The generators that one world has seeded."""

    def __init__(self, seed: Seed) -> None:
        self._seed = seed
        self._states: dict[Random, Any] = {}  # the state of each generator before it was seeded

    def seed(self, *modules: str) -> None:
        """Search these modules, and seed all known generators that this world has not seeded yet."""
        for name in modules:
            _searched.add(name)
            _found.update(dict.fromkeys(_generators_of(name)))
        for generator in _found.keys() - self._states.keys():
            self._states[generator] = generator.getstate()
            generator.seed(self._seed.digest("libraries"))

    def seed_all(self) -> None:
        self.seed(*(sys.modules.keys() - _searched))

    def restore(self) -> None:
        for generator, state in self._states.items():
            generator.setstate(state)


def _generators_of(module: str) -> Iterator[Random]:
    names = getattr(sys.modules.get(module), "__dict__", {})
    if is_own_code(module) or module.partition(".")[0] in _SPARED or not is_of_library(str(names.get("__file__"))):
        return
    # Types are compared exactly, because ``isinstance`` wakes lazy objects and proxies.
    values = [*names.values()]
    for kind in [value for value in values if issubclass(type(value), type)]:
        values += vars(kind).values()
    for function in [value for value in values if type(value) is FunctionType]:
        values += [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
    for value in values:
        owner = value.__self__ if type(value) in (MethodType, BuiltinFunctionType) else value
        if type(owner) is Random and owner is not sys.modules["random"]._inst:
            yield owner
