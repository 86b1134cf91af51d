"""Notices changes to the globals of an app's modules. Real processes lose those, but not every simulated one does.

Looking must not change a run. So it runs no code of the app, and keeps no object alive that could own a socket.
"""

import gc
import sys
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from functools import cached_property, partial
from itertools import chain, islice
from types import CellType, CodeType, FunctionType, MemberDescriptorType, MethodType, ModuleType
from typing import Any

from gossamer.crdt.core.dicts import DICTS
from gossamer.mesh.base.lazy_imports import resolve_global
from gossamer.sim.base.place import is_of_library
from gossamer.sim.loop.bound import globals_of
from gossamer.sim.process.app_modules import file_of
from gossamer.sim.process.patches import origin_of

VALUES_MAX = 2000  # how many values nested in one global are compared, breadth first

_PLAIN = (str, bytes, int, type(None))
_COLLECTIONS = (*DICTS, list, tuple, set, deque, bytearray)
_CONTAINERS = (*_COLLECTIONS, partial, MethodType, CellType)
_DEFINITIONS = (ModuleType, FunctionType, type, property, staticmethod, classmethod, MemberDescriptorType)
_MISSING = object()

type Fingerprints = dict[str, list[object]]  # by "module.name"
# Returns what stands for a value in a fingerprint, and the values in it.
type _Reader = Callable[[Any], tuple[object, Iterable[object]]]


class ModuleState:
    """Watches the globals of ``modules``, and the attributes of their classes, except the objects in ``shared``.

    ``changed`` holds the globals that any call of ``compare`` has found changed, each with its earlier content.
    """

    def __init__(
        self, modules: Collection[ModuleType], *, shared: Iterable[object] = (), values_max: int = VALUES_MAX
    ) -> None:
        self.changed: Fingerprints = {}
        self._modules = {module.__name__: globals_of(module) for module in modules}
        self._shared = {id(value) for value in shared if issubclass(type(value), _COLLECTIONS) or _has_state(value)}
        self._values_max = values_max
        self._readers: dict[type, _Reader | None] = {}
        self._places: dict[str, tuple[Mapping[str, object], str]] = {}  # the namespace and the key of each global
        self._sizes: list[int] = []  # of the modules, when their globals were listed
        self._before = self._unchanged()

    def reset(self) -> None:
        """Leave what has changed since the last look out of the next comparison."""
        self._before = self._unchanged()

    def compare(self) -> None:
        """Add the globals that differ now from the beginning, or from the last ``reset``."""
        now = self._unchanged()
        if now != self._before:
            for name, found in now.items():
                if found != (before := self._before.get(name, [id(_MISSING)])):
                    self.changed[name] = before

    def has(self, name: str) -> bool:
        """Whether that global is in one of the modules."""
        return name.startswith(tuple(f"{module}." for module in self._modules))

    def still_changed(self) -> list[str]:
        """Those of the changed globals that have not got their earlier content back."""
        return sorted(name for name, before in self.changed.items() if self._fingerprint(name) != before)

    def _unchanged(self) -> Fingerprints:
        if (sizes := [*map(len, self._modules.values())]) != self._sizes:
            self._sizes = sizes
            self._list_globals()
        return {name: self._fingerprint(name) for name in self._places if name not in self.changed}

    def _list_globals(self) -> None:
        namespaces: dict[str, Mapping[str, object]] = {**self._modules}
        for module, names in self._modules.items():
            for name, value in [*names.items()]:
                # An enum caches the combinations of its flags in its class.
                if issubclass(type(value), type) and origin_of(value) == module and not issubclass(value, Enum):
                    namespaces[f"{module}.{name}"] = vars(value)
        for owner, namespace in namespaces.items():
            for name, value in [*namespace.items()]:
                is_data = not name.startswith("__") and not issubclass(type(value), _DEFINITIONS)
                if is_data and id(value) not in self._shared:
                    self._places[f"{owner}.{name}"] = namespace, name

    def _fingerprint(self, name: str) -> list[object]:
        """The content of collections and of the app's objects. Any other object counts by its identity."""
        namespace, key = self._places[name]
        readers = self._readers
        found: list[object] = []
        values = [namespace.get(key, _MISSING)]
        for value in values:  # a breadth-first search, which appends to this list
            kind = type(value)  # ``isinstance`` would wake lazy objects and proxies
            if kind not in readers:
                readers[kind] = self._reader_of(kind)
            if (read := readers[kind]) is None:
                found.append(value)
            elif id(value) in self._shared:
                found.append(id(value))
            else:
                mark, parts = read(value)
                found.append(mark)
                if parts:
                    values += islice(parts, self._values_max - len(values))
        return found

    def _reader_of(self, kind: type) -> _Reader | None:
        """How to read a value of this type. None if it stands for itself."""
        if issubclass(kind, _PLAIN):
            return None
        if issubclass(kind, float):
            return lambda value: (float.hex(value), ())  # as text, since NaN is not equal to itself
        if issubclass(kind, _COLLECTIONS):
            base: Any = next(base for base in _COLLECTIONS if issubclass(kind, base))
            if base in DICTS:
                return lambda value: (base.__len__(value), chain.from_iterable(base.items(value)))
            return lambda value: (base.__len__(value), base.__iter__(value))
        if origin_of(kind) not in self._modules or issubclass(kind, _DEFINITIONS):
            return lambda value: (id(value), ())
        members = {name: member for base in reversed(kind.__mro__) for name, member in vars(base).items()}
        slots = [member for member in members.values() if type(member) is MemberDescriptorType]
        caches = {name for name, member in members.items() if type(member) is cached_property}
        return lambda value: (id(value), _attributes(value, slots, caches))


def _attributes(value: object, slots: Iterable[MemberDescriptorType], caches: Collection[str]) -> list[object]:
    found = [part for name, part in globals_of(value).items() if name not in caches and not name.startswith("__")]
    for slot in slots:
        with suppress(AttributeError):  # an empty one
            found.append(slot.__get__(value))
    return found


def _has_state(value: object) -> bool:
    return not issubclass(type(value), (*_PLAIN, float, tuple, *_DEFINITIONS))


def modules_used_by(start: object, is_test: Callable[[str], bool] = lambda _: False) -> list[ModuleType]:
    """The app's modules that a function or an object can reach. The test's own lead only to what its functions name.

    This resolves the lazy imports on the way. Otherwise the first process to use one would bind its own copy of a
    module there, which would outlive that process unnoticed.
    """
    while True:
        loaded = len(sys.modules)
        used = _modules_reached(start, is_test)
        if len(sys.modules) == loaded:
            return used


def _modules_reached(start: object, is_test: Callable[[str], bool]) -> list[ModuleType]:
    modules = {name: module for name, module in [*sys.modules.items()] if _is_of_project(name, module)}
    of_app = {name: module for name, module in modules.items() if not is_test(name)}
    # After ``from api import app``, only this tells where an object of a framework has come from.
    homes = {id(value): name for name in of_app for value in [*globals_of(of_app[name]).values()] if _has_state(value)}
    seen: dict[int, object] = {}
    pending: list[object] = [start]
    while pending:
        value = pending.pop()
        kind = type(value)
        if id(value) in seen or issubclass(kind, _PLAIN):
            continue
        seen[id(value)] = value
        origin = str(globals_of(value).get("__name__")) if issubclass(kind, ModuleType) else origin_of(value)
        pending += (of_app.get(origin), of_app.get(homes.get(id(value), "")))
        if type(value) is FunctionType:
            pending += (value.__closure__, value.__defaults__, value.__kwdefaults__)
            if origin in modules:
                for name in _names_in(value.__code__):
                    pending += (_global(value.__globals__, name), modules.get(name))
        elif issubclass(kind, ModuleType):
            names = globals_of(value) if origin in modules else {}
            pending += [_global(names, name) for name in [*names]]
        elif origin in modules or issubclass(kind, _CONTAINERS):
            pending += gc.get_referents(value)[:VALUES_MAX]
    return [module for module in of_app.values() if id(module) in seen]


def _global(names: dict[str, Any], name: str) -> object:
    with suppress(Exception):  # it is no global, or its import fails, which the program meets if it uses the name
        return resolve_global(names, name)
    return None


def names_used_by(function: Callable[..., Any], modules: Collection[ModuleType]) -> set[str]:
    """The names of globals and attributes in the code that ``function`` can reach, in the test and in ``modules``."""
    of_app = {module.__name__: module for module in modules}
    # An object of a framework hides the functions that it calls, so it stands for all of its module.
    homes = {id(value): module for module in modules for value in globals_of(module).values() if _is_opaque(value)}
    names: set[str] = set()
    seen: dict[int, object] = {}
    pending: list[object] = [function]
    while pending:
        value = pending.pop()
        kind = type(value)
        if id(value) in seen or issubclass(kind, (*_PLAIN, ModuleType)):
            continue
        seen[id(value)] = value
        origin = origin_of(value)
        if not _is_of_project(origin, sys.modules.get(origin)) and not issubclass(kind, _CONTAINERS):
            if "__wrapped__" in globals_of(value):
                pending.append(globals_of(value)["__wrapped__"])
            elif id(value) in homes:
                pending += globals_of(homes[id(value)]).values()
        elif type(value) is FunctionType:
            names.update(own_names := [*_names_in(value.__code__)])
            pending += (value.__closure__, value.__defaults__, value.__kwdefaults__)
            for namespace in (value.__globals__, *map(globals_of, of_app.values())):
                pending += map(namespace.get, own_names)
        else:
            pending += gc.get_referents(value)[:VALUES_MAX]
    return names


def _is_opaque(value: object) -> bool:
    return callable(value) and not issubclass(type(value), _DEFINITIONS)


def objects_in(values: Iterable[object]) -> Iterator[object]:
    """The first ``VALUES_MAX`` objects that ``values`` are or hold, without what definitions refer to."""
    found = {id(value): value for value in values}
    queue = [*found.values()]
    for value in queue:  # a breadth-first search, which appends to this list
        yield value
        if not issubclass(type(value), _DEFINITIONS) and not origin_of(value).startswith("gossamer."):
            parts = {id(part): part for part in gc.get_referents(value)[:VALUES_MAX] if id(part) not in found}
            found |= parts
            queue += islice(parts.values(), max(0, VALUES_MAX - len(queue)))


def _is_of_project(name: str, module: object) -> bool:
    file = file_of(module)
    return not is_of_library(file) if file else name == "__main__"


def _names_in(code: CodeType) -> Iterator[str]:
    """The names of the globals, attributes and modules that a function uses."""
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names_in(constant)
