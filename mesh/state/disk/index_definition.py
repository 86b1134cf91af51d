"""Hashes the code that computes an index, so that a stored index is not used after that code has changed.

The hash covers the fields of the model and the source of its module. A validator or a factory may call anything. So for
a model that has one, the hash also covers all modules of the application that its module imports, directly or not. That
still misses settings and data files, so the rows of such a model are also checked against the records (``Index``).
"""

from __future__ import annotations

import ast
import hashlib
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from datetime import date
from functools import lru_cache
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import resolve_name
from pathlib import Path
from uuid import UUID

from gossamer.crdt.tables.model import Model, PlainModel
from gossamer.crdt.tables.outline import outline_of
from gossamer.crdt.tables.outlined_model import OutlinedModel
from gossamer.crdt.typed.custom import is_registered
from gossamer.crdt.typed.fields import TYPES_CACHED, factories_of
from gossamer.crdt.typed.models import is_date_union
from gossamer.mesh.base.own_code import is_own_code

VERSION = b"2"  # raise it when the rows of an index change, or the rules by which records are read
# Added for a model with a registered date or UUID. Stored indexes without it have other keys for those.
REGISTERED_VERSION = b".1"
DATE_UNION_VERSION = b".2"  # the same for ``date | datetime``, where they may have one as the other
LIBRARY_FOLDERS = frozenset({"site-packages", "dist-packages"})


def has_own_code(model: PlainModel) -> bool:
    """Whether reading a record runs code of the application: a validator, a factory or a registered type."""
    if not isinstance(model, Model):
        return False
    structures = [form.cls for form in model.all_forms if form.kind in ("structure", "model")]
    return not outline_of(model).is_complete or any(map(factories_of, structures))


@lru_cache(TYPES_CACHED)
def definition_of(model: PlainModel) -> bytes:
    """Return the hash for ``model``. It is random if the model has its own code and the source of that is missing."""
    if isinstance(model, OutlinedModel):
        return hashlib.sha256(VERSION + model.outline.encode()).digest()
    assert isinstance(model, Model)
    outline = outline_of(model)
    classes = [base for form in model.all_forms if isinstance(form.cls, type) for base in form.cls.__mro__]
    modules = sorted({cls.__module__ for cls in classes if _is_foreign(cls.__module__)})
    sources = _Sources(_package_of(model.cls.__module__), follows_imports=has_own_code(model))
    lacking = [name for name in modules if not sources.add(name)]
    if lacking and has_own_code(model):
        return os.urandom(32)
    version = VERSION
    if any(is_registered(cls) and issubclass(cls, date | UUID) for cls in classes):
        version += REGISTERED_VERSION
    if any(map(is_date_union, model.all_forms)):
        version += DATE_UNION_VERSION
    return hashlib.sha256(version + outline.encode() + b"".join(sorted(sources.digests.values()))).digest()


class _Sources:
    """Collects the ``digests`` of modules by name. Of a library it takes only those that the application imports."""

    def __init__(self, application: str, *, follows_imports: bool) -> None:
        self.digests: dict[str, bytes] = {}
        self._application = application  # its package, which may be installed like a library
        self._follows_imports = follows_imports

    def add(self, name: str) -> bool:
        """Add a module, and return whether its source was found."""
        waiting = [name]
        while waiting:
            current = waiting.pop()
            if current in self.digests or not _is_foreign(current):
                continue
            file = _file_of(current)
            if file is None:
                continue
            with suppress(OSError, SyntaxError, ValueError, ImportError):  # it is archived, compiled or never imported
                source = file.read_bytes()
                self.digests[current] = hashlib.sha256(source).digest()
                is_library = _package_of(current) != self._application and not LIBRARY_FOLDERS.isdisjoint(file.parts)
                if self._follows_imports and not is_library:
                    package = current if file.stem == "__init__" else current.rpartition(".")[0]
                    waiting += _imports(source, package)
        return name in self.digests


def _imports(source: bytes, package: str) -> Iterator[str]:
    """Yield the names in all import statements, including those in functions. Some of them are not modules."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            module = resolve_name("." * node.level + (node.module or ""), package)
            yield module
            yield from (f"{module}.{alias.name}" for alias in node.names)


def _file_of(name: str) -> Path | None:
    """Return the file of a module, without importing anything."""
    file = getattr(sys.modules.get(name), "__file__", None)
    if file is None and (spec := _spec_of(name)) is not None:
        file = spec.origin
    return Path(file) if isinstance(file, str) else None


def _spec_of(name: str) -> ModuleSpec | None:
    package, _, last = name.rpartition(".")
    if not package:
        return None if name == "__main__" else PathFinder.find_spec(name)
    folders = getattr(sys.modules.get(package), "__path__", None)
    if folders is None and (parent := _spec_of(package)) is not None:
        folders = parent.submodule_search_locations
    return PathFinder.find_spec(last, list(folders)) if folders else None


def _package_of(module: str) -> str:
    return module.partition(".")[0]


def _is_foreign(module: str) -> bool:
    """Whether ``module`` belongs neither to Python nor to gossamer."""
    return _package_of(module) not in sys.stdlib_module_names and not is_own_code(module)
