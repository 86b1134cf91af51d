"""Says for each field of a record class how far the columns of its outline agree with the class."""

from enum import Enum
from functools import lru_cache
from inspect import getattr_static, isdatadescriptor, isfunction, ismemberdescriptor
from types import NoneType
from typing import Any

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.columns import stored_columns
from gossamer.crdt.tables.model import Model, PlainModel
from gossamer.crdt.tables.outline import (
    FieldOutline,
    Outline,
    TypeOutline,
    incomplete_fields,
    outline_of,
    shape_outlines,
)
from gossamer.crdt.tables.outlined_model import OutlinedModel, outlined_model
from gossamer.crdt.tables.query import Query, Range
from gossamer.crdt.tables.shape import without_none
from gossamer.crdt.tables.text_fields import COMPARISONS, TextBase, text_base
from gossamer.crdt.typed.fields import TYPES_CACHED
from gossamer.crdt.typed.forms import Form

_PLAIN_SCALARS = (str, int, float, bool, bytes, NoneType)


class DescribedModel:
    """A record class, and its ``outlined`` form.

    ``audited`` has the fields that the class may show otherwise than their columns, or refuse although those fit.
    ``compared`` has those whose values compare like the values of their columns, and ``ranged`` those of them for which
    that includes ``<``. ``texts`` has the others that can be compared as texts.
    """

    def __init__(self, model: Model) -> None:
        self.model = model
        try:
            self.outlined = outlined_model(outline_of(model).encode())
            audited = incomplete_fields(model)
        except ValueError, OverflowError, TypeError:  # a default, a limit or an enum cannot be stored
            self.outlined = outlined_model(_untyped_outline(model).encode())
            audited = set(model.forms)
        self.columns = {name: it for name, it in stored_columns(self.outlined).items() if name in model.forms}
        self.compared: set[str] = set()
        self.ranged: set[str] = set()
        self.texts: dict[str, TextBase] = {}
        for name, form in model.forms.items():
            column = self.columns.get(name)
            if column is None or _is_property(model.cls, name) or not all(map(_has_plain_choices, form.below())):
                audited.add(name)
            elif column.is_scalar and not _has_own_comparison(form):
                self.compared.add(name)
                if all(isinstance(choice, str | int | None) for choice in without_none(form).choices):
                    self.ranged.add(name)
            elif column.field.type.kind == "any" and all(map(_is_plain_scalar, form.below())):
                self.compared.add(name)
            elif column.field.type.kind == "any" and (base := text_base(without_none(form).cls)) is not None:
                self.texts[name] = base
                audited.add(name)
        self.audited = frozenset(audited)
        self._leaves = {name for name in self.ranged if self.columns[name].field.type.cls is not None}

    def needs_no_translation(self, query: Query) -> bool:
        """Whether ``query`` means the same for the columns, as most do."""
        return self._leaves.issuperset(query.conditions) and (query.order is None or query.order in self._leaves)

    def can_order(self, name: str) -> bool:
        return name in self.compared or (name in self.texts and self.texts[name].is_ordered)

    def column_condition(self, name: str, wanted: Any) -> Any:
        """Return a condition in terms of the field's column. Raises ``KeyError`` if only the class can test it."""
        base = self.texts.get(name)
        if base is not None and type(wanted) is not Range:
            return base.text_of(wanted)
        if base is not None and base.is_ordered:
            return Range(base.text_of(wanted.low), base.text_of(wanted.high))
        if name not in (self.ranged if type(wanted) is Range else self.compared):
            raise KeyError(name)
        if self.columns[name].field.type.kind != "choice":
            return wanted
        if type(wanted) is Range:
            return Range(without_enum(wanted.low), without_enum(wanted.high))
        return without_enum(wanted)

    def unfit_fields(self, plain: Value) -> dict[str, InvalidValue]:
        """The fields of a stored record whose cells are unfit, each with the reason."""
        reasons = {}
        for name, column in self.columns.items():
            try:
                column.value(plain)
            except InvalidValue as wrong:
                reasons[name] = wrong
        return reasons


described = lru_cache(TYPES_CACHED)(DescribedModel)


def outlined(model: PlainModel) -> OutlinedModel:
    """Return the model whose columns the table of ``model`` has."""
    return model if isinstance(model, OutlinedModel) else described(model).outlined


def without_enum(value: Any) -> Any:
    return value.value if isinstance(value, Enum) else value


def _untyped_outline(model: Model) -> Outline:
    fields = tuple(FieldOutline(name, model.key_of(name), TypeOutline("any")) for name in model.forms)
    return Outline(shape_outlines(model.shape, is_declared=True), TypeOutline("structure", fields=fields), False)


def _is_property(cls: type, name: str) -> bool:
    attribute = getattr_static(cls, name, None)
    return (isdatadescriptor(attribute) and not ismemberdescriptor(attribute)) or isfunction(cls.__getattribute__)


def _has_plain_choices(form: Form) -> bool:
    """Whether its choices are stored as they are. An enum of decimals, for example, is stored as texts."""
    return all(type(without_enum(choice)) in _PLAIN_SCALARS for choice in form.choices)


def _has_own_comparison(form: Form) -> bool:
    choices = without_none(form).choices
    return any(isfunction(getattr(type(choice), method)) for choice in choices for method in COMPARISONS)


def _is_plain_scalar(form: Form) -> bool:
    return form.kind in ("any", "union") or (form.kind == "leaf" and form.cls in _PLAIN_SCALARS)
