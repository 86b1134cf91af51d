"""Repeats the test's patches in a module that a process has loaded anew. Otherwise the real function would run."""

from collections.abc import Callable
from types import FunctionType, MethodType, ModuleType
from typing import Any

from gossamer.sim.loop.bound import globals_of


def origin_of(value: Any) -> str:
    """The name of the module that defines a function, a class, or the class of any other value."""
    kind = type(value)  # ``isinstance`` would wake lazy objects and proxies
    if kind in (MethodType, staticmethod, classmethod):
        return origin_of(value.__func__)
    if kind is FunctionType:
        return str(value.__globals__.get("__name__"))  # ``wraps`` changes ``__module__``
    return str(vars(value if issubclass(kind, type) else kind).get("__module__"))


def copy_patches(of_test: ModuleType, module: ModuleType, is_test: Callable[[str], bool]) -> None:
    """Copy the mocks, and what the test's own modules define, from the globals and the classes of the test's copy."""
    fresh = globals_of(module)

    def is_patch(value: Any) -> bool:
        if type(value) is FunctionType and "mock" in vars(value):  # made by ``autospec``
            value = vars(value)["mock"]
        origin = origin_of(value)
        # The program may itself be a module of the test.
        return origin in ("unittest.mock", "mock.mock") or (is_test(origin) and origin != fresh.get("__name__"))

    for name, value in [*globals_of(of_test).items()]:
        if name not in fresh or name.startswith("__"):
            continue
        if is_patch(value):
            fresh[name] = value
        elif all(
            issubclass(type(kind), type) and origin_of(kind) == fresh.get("__name__") for kind in (value, fresh[name])
        ):
            for attribute, member in [*vars(value).items()]:
                if is_patch(member) and hasattr(fresh[name], attribute):
                    setattr(fresh[name], attribute, member)
