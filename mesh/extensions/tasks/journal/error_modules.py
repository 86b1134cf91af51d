"""Imports the module of a recorded error, without letting a record name a script to run.

Each member that may write can forge a record, and an import runs the module. So its compiled code is read first, and it
is imported only if it defines that error class. A script, a test or a ``__main__`` without one never runs.

Libraries such as httpx name their errors after their package, which has no ``class`` statement for them. So the top of
an installed package is imported unread. It would also run for any error that is defined below it.
"""

import dis
import site
import sys
from contextlib import suppress
from importlib import import_module
from importlib.machinery import ExtensionFileLoader, ModuleSpec, PathFinder
from importlib.util import find_spec
from pathlib import Path
from types import CodeType
from typing import Any

# The standard library defines many errors in C. Only two of its top-level modules do something when they are imported.
STANDARD_MODULES = sys.stdlib_module_names - {"antigravity", "this"}
OS_ERROR_NAMES = {"IOError", "EnvironmentError"}  # a record has only the name ``OSError`` for these


def import_error_class(module: str, qualified: str, bases: set[str]) -> bool:
    """Load that class, which has one of ``bases``. Returns whether it may be new, and never raises."""
    parts = module.split(".")
    names = qualified.split(".")
    if not all(name.isidentifier() and name != "__main__" for name in parts + names):
        return False
    with suppress(Exception, SystemExit):
        spec = _spec_of(parts)
        if _is_installed_package(spec):
            # It may load its names only when they are read, as anyio does.
            return hasattr(import_module(module), names[0])
        if module in sys.modules:
            return False
        loader: Any = spec.loader
        is_native = module in STANDARD_MODULES or isinstance(loader, ExtensionFileLoader)
        if is_native or (bases | OS_ERROR_NAMES) & _bases_of(qualified, loader.get_code(spec.name)):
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


def _is_installed_package(spec: ModuleSpec) -> bool:
    library_folders = set(map(Path, [*site.getsitepackages(), site.getusersitepackages()]))
    return any(Path(folder).parent in library_folders for folder in spec.submodule_search_locations or ())


def _bases_of(qualified: str, code: CodeType) -> set[str]:
    """Return the names in the parentheses of the ``class`` statement for ``qualified``."""
    names: set[str] = set()
    is_inside = False  # they are loaded after the body of the class, and before it is stored
    for instruction in dis.get_instructions(code):
        if isinstance(body := instruction.argval, CodeType):
            is_inside = body.co_qualname == qualified
            # The statement may be in an outer class, or in the scope of its type parameters.
            names |= _bases_of(qualified, body)
        elif instruction.opname in ("STORE_NAME", "STORE_GLOBAL"):
            is_inside = False
        elif is_inside and isinstance(instruction.argval, str):
            names.add(instruction.argval)
    return names
