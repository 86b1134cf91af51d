"""Describes a model field by field, so that its index can begin with the rows of another version of the model.

That is right only if both versions read each stored record alike. So a model with validators has no signature.
"""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Iterable
from functools import lru_cache
from typing import Any

import msgspec

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.tables.model import Model, PlainModel
from gossamer.crdt.tables.outline import FieldOutline, outline_of, shape_outlines
from gossamer.crdt.tables.outlined_model import OutlinedModel
from gossamer.crdt.tables.scanned_fields import is_plain
from gossamer.crdt.tables.sql_tables import columns_of
from gossamer.crdt.typed.fields import TYPES_CACHED
from gossamer.crdt.typed.forms import Form

_LIBRARIES = ("msgspec", "pydantic")


class FieldSignature(msgspec.Struct, frozen=True, array_like=True):
    key: str  # under which records store it
    digest: bytes  # of its type and its default
    may_be_absent: bool  # whether a record without it fits
    is_plain: bool  # whether its value follows from the stored record and the digest alone


class Signature(msgspec.Struct, frozen=True, array_like=True):
    """``fields`` are by name, in the order of the model. ``digest`` covers all else on which the rows depend."""

    digest: bytes
    fields: dict[str, FieldSignature]

    def keys_gained_since(self, former: Signature, keyed: Iterable[str]) -> list[str] | None:
        """Return the stored keys of the fields that ``former`` lacks, or None if the models differ in more than those.

        A record without these keys then fits both models or neither, and has the same value in each ``keyed`` field.
        """
        gained = [field for name, field in self.fields.items() if name not in former.fields]
        is_extension = (
            self.digest == former.digest
            and all(self.fields.get(name) == field for name, field in former.fields.items())
            and all(field.may_be_absent for field in gained)
            and all(self.fields[name].is_plain for name in keyed if name in self.fields)
        )
        return [field.key for field in gained] if is_extension else None


@lru_cache(TYPES_CACHED)
def signature_of(model: PlainModel, version: bytes) -> Signature | None:
    """Return the signature of ``model``, if it has one. ``version`` is that of the rules by which rows are made."""
    if isinstance(model, OutlinedModel):
        fields = {field.name: _of_outlined_field(model, field) for field in model.outline.type.fields}
        return Signature(_digest(version, model.outline.is_complete), fields)
    assert isinstance(model, Model)
    outline = outline_of(model)
    described = {field.name: field for field in outline.type.fields}
    if not outline.is_complete or [*described] != [column.name for column in columns_of(model)]:
        return None  # it has validators, or is a struct with a tag
    fields = {name: _of_own_field(model, field) for name, field in described.items()}
    return Signature(_digest(version, model.root.is_native, _standard_bases(model.root)), fields)


def _of_outlined_field(model: OutlinedModel, field: FieldOutline) -> FieldSignature:
    try:
        model.field_value(field, {})
    except (KeyError, InvalidValue):  # it has no default, or one of another type
        may_be_absent = False
    else:
        may_be_absent = True
    digest = _digest(field, shape_outlines(model.shape.at(field.key)))
    return FieldSignature(field.key, digest, may_be_absent, is_plain=True)


def _of_own_field(model: Model, field: FieldOutline) -> FieldSignature:
    # The outline does not tell an enum from a literal, or a dataclass from a pydantic model, which converts more.
    forms = [(repr(form.annotation), _standard_bases(form)) for form in model.forms[field.name].below()]
    digest = _digest(field, shape_outlines(model.shape.at(field.key)), forms)
    has_own_value = field.type.is_scalar and is_plain(model, field.name)
    return FieldSignature(field.key, digest, not field.is_required, has_own_value)


def _standard_bases(form: Form) -> list[str]:
    """The base classes that decide how its values are read. Those of the application may be renamed or moved."""
    bases = form.cls.__mro__ if isinstance(form.cls, type) else ()
    known = (*sys.stdlib_module_names, *_LIBRARIES)
    return [base.__qualname__ for base in bases[1:] if base.__module__.partition(".")[0] in known]


def _digest(*parts: Any) -> bytes:
    return hashlib.sha256(msgspec.msgpack.encode(parts)).digest()[:16]
