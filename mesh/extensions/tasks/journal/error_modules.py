"""Imports the module of a recorded error, without letting a record name any other code to run.

Each member that may write can forge a record, and an import runs the module. So its compiled code is read first, and it
is imported only if it defines that error class. A script, a test or a ``__main__`` without one never runs.
"""

from __future__ import annotations

import dis
import sys
from contextlib import suppress
from importlib import import_module
from importlib.machinery import ExtensionFileLoader, ModuleSpec, PathFinder
from importlib.util import find_spec
from types import CodeType
from typing import Any

# The standard library defines many errors in C. Only two of its top-level modules do something when they are imported.
STANDARD_MODULES = sys.stdlib_module_names - {"antigravity", "this"}


def import_error_class(module: str, qualified: str, bases: set[str]) -> bool:
    """Import ``module`` if it defines that class, with one of ``bases``. Returns whether it did, and never raises."""
    parts = module.split(".")
    if module in sys.modules or "__main__" in parts or not all(map(str.isidentifier, [*parts, *qualified.split(".")])):
        return False
    with suppress(Exception, SystemExit):
        spec = _spec_of(parts)
        loader: Any = spec.loader
        is_native = module in STANDARD_MODULES or isinstance(loader, ExtensionFileLoader)
        if is_native or not bases.isdisjoint(_bases_of(qualified, loader.get_code(spec.name))):
            import_module(module)
            return True
    return False


def _spec_of(parts: list[str]) -> ModuleSpec:
    """Find a module without importing the packages around it, as ``find_spec`` would."""
    spec = find_spec(parts[0])
    for part in parts[1:]:
        spec = spec and PathFinder.find_spec(part, list(spec.submodule_search_locations or ()))
    if spec is None:
        raise ModuleNotFoundError(".".join(parts))
    return spec


def _bases_of(qualified: str, code: CodeType) -> set[str]:
    """Return the names in the parentheses of the ``class`` statement for ``qualified``."""
    names: set[str] = set()
    is_inside = False  # they are loaded after the body of the class, and before it is stored
    for instruction in dis.get_instructions(code):
        if isinstance(body := instruction.argval, CodeType):
            is_inside = body.co_qualname == qualified
            if qualified.startswith(f"{body.co_qualname}."):
                names |= _bases_of(qualified, body)
        elif instruction.opname.startswith("STORE_"):
            is_inside = False
        elif is_inside and isinstance(instruction.argval, str):
            names.add(instruction.argval)
    return names
