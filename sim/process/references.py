"""Finds the packages that a function uses, for a warning. A host whose program is a function watches no imports."""

from __future__ import annotations

import dis
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from types import CodeType, FunctionType, MethodType, ModuleType

from sim.base.place import is_of_gossamer, is_of_library


def packages_used_by(main: object) -> set[str]:
    """Return the packages that ``main`` imports or names, also through the app's functions that it names."""
    modules: set[str] = set()
    seen: set[FunctionType] = set()
    pending = [main]
    while pending:
        value = pending.pop()
        kind = type(value)  # ``isinstance`` would wake lazy objects and proxies
        if kind is partial or kind is MethodType:
            pending.append(getattr(value, "func" if kind is partial else "__func__"))
        elif type(value) is FunctionType and _is_of_app(value):
            if value not in seen:
                seen.add(value)
                modules.update(_operands(value.__code__, "IMPORT_NAME"))
                pending.extend(_values_named_by(value))
        elif kind is ModuleType:
            modules.add(str(vars(value).get("__name__")))
        else:
            definition = value if issubclass(kind, type | FunctionType) else kind
            modules.add(str(getattr(definition, "__module__", "")))
    return {module.partition(".")[0] for module in modules}


def _is_of_app(function: FunctionType) -> bool:
    file = function.__code__.co_filename
    return not is_of_library(file) and not is_of_gossamer(file)


def _values_named_by(function: FunctionType) -> Iterator[object]:
    for name in _operands(function.__code__, "LOAD_GLOBAL"):
        yield function.__globals__.get(name)
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # the variable has no value yet
            yield cell.cell_contents


def _operands(code: CodeType, operation: str) -> Iterator[str]:
    """Yield the names to which ``code`` and its nested functions apply ``operation``."""
    for instruction in dis.get_instructions(code):
        if instruction.opname == operation:
            yield instruction.argval
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _operands(constant, operation)
