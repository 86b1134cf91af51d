"""Keeps the test's models usable inside a process that has its own copy of their module, or none.

Libraries evaluate a class's annotations in ``sys.modules[cls.__module__]``, and cache the result. During a turn, that
would give the test's ``Ticket`` the ``Seat`` of one process for good.
"""

from contextlib import suppress
from types import ModuleType, SimpleNamespace
from typing import get_type_hints
from weakref import WeakSet

from gossamer.sim.loop.bound import globals_of

_evaluated: WeakSet[ModuleType] = WeakSet()


def evaluate_annotations(module: ModuleType) -> None:
    """Replace the text in the annotations of the module's classes by what it means in this copy of the module."""
    if type(module) is not ModuleType or module in _evaluated:
        return
    _evaluated.add(module)
    names = globals_of(module)
    for value in [*names.values()]:
        # ``isinstance`` would wake lazy objects and proxies.
        if issubclass(type(value), type) and vars(value).get("__module__") == names.get("__name__"):
            _evaluate_class(value, names)


def _evaluate_class(kind: type, names: dict[str, object]) -> None:
    inner = {name: member for name, member in vars(kind).items() if issubclass(type(member), type)}
    local = {name: member for name, member in inner.items() if name not in names}
    local |= {parameter.__name__: parameter for parameter in vars(kind).get("__type_params__", ())}
    with suppress(Exception):  # this evaluates them, and a name may exist only for type checkers
        annotations = kind.__annotations__
        for field, hint in [*annotations.items()]:
            with suppress(Exception):  # an annotation is any expression
                holder = SimpleNamespace(__annotations__={field: hint})
                annotations |= get_type_hints(holder, names, local, include_extras=True)
    for name, member in inner.items():
        if member.__qualname__ == f"{kind.__qualname__}.{name}":
            _evaluate_class(member, names)
