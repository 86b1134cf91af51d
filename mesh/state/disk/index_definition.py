"""Hashes the code that computes an index, so that a stored index is not used after that code has changed.

The hash covers the fields of the model and the source of its module. A validator may depend on anything, such as a
setting or a data file, so the rows of a model that has one are built again at each start. So may a default factory, but
that runs only for a record that lacks its field, which ``Index`` notices.
"""

from __future__ import annotations

import hashlib
import os
import sys
from contextlib import suppress
from functools import lru_cache
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path

from gossamer.crdt.tables.model import Model, PlainModel
from gossamer.crdt.tables.outline import outline_of
from gossamer.crdt.tables.outlined_model import OutlinedModel
from gossamer.crdt.typed.fields import TYPES_CACHED, factories_of
from gossamer.crdt.typed.models import is_date_union
from gossamer.mesh.base.own_code import is_own_code

VERSION = b"2"  # raise it when the rows of an index change, or the rules by which records are read
# Added for a model with ``date | datetime``. Stored indexes without it may have one as the other.
DATE_UNION_VERSION = b".2"
# Added for a model with a default factory. Stored indexes without it may have values that the factory has made.
FACTORY_VERSION = b".3"


def has_own_code(model: PlainModel) -> bool:
    """Whether reading any record may run code of the application, such as a validator or a registered type."""
    return isinstance(model, Model) and not outline_of(model).is_complete


def definition_of(model: PlainModel) -> bytes:
    """Return the hash for ``model``. It is random if the model has its own code."""
    return os.urandom(32) if has_own_code(model) else _hash_of(model)


@lru_cache(TYPES_CACHED)
def _hash_of(model: PlainModel) -> bytes:
    if isinstance(model, OutlinedModel):
        return hashlib.sha256(VERSION + model.outline.encode()).digest()
    assert isinstance(model, Model)
    outline = outline_of(model)
    classes = [base for form in model.all_forms if isinstance(form.cls, type) for base in form.cls.__mro__]
    modules = sorted({cls.__module__ for cls in classes if _is_foreign(cls.__module__)})
    digests = sorted(map(_digest_of, modules))
    version = VERSION
    if any(map(is_date_union, model.all_forms)):
        version += DATE_UNION_VERSION
    if any(factories_of(form.cls) for form in model.all_forms if form.kind in ("structure", "model")):
        version += FACTORY_VERSION
    return hashlib.sha256(version + outline.encode() + b"".join(digests)).digest()


def _digest_of(module: str) -> bytes:
    """The hash of a module's source. It is empty if that is archived or compiled."""
    file = _file_of(module)
    with suppress(OSError):
        if file is not None:
            return hashlib.sha256(file.read_bytes()).digest()
    return b""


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
