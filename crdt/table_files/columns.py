"""Maps the fields of a record class to the columns of a file: their names, and the types of their cells."""

import unicodedata
from collections.abc import Collection
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Flag
from types import NoneType
from typing import Any, Literal, TypeAlias

from gossamer.crdt.core.normal_forms import normalize
from gossamer.crdt.tables.shape import options_of
from gossamer.crdt.typed.converter import converter_of
from gossamer.crdt.typed.fields import constant_defaults, keys_of, model_fields, pydantic_leaf
from gossamer.crdt.typed.forms import Field, Form
from gossamer.crdt.typed.plain import plain

# "number" is an int or a float. "nested" is JSON. "any" is JSON if it can be read as that, and else text.
Kind: TypeAlias = Literal[
    "text", "int", "float", "number", "decimal", "bool", "choice", "date", "time", "datetime", "duration", "bytes",
    "nested", "any",
]  # fmt: skip

_LEAVES: dict[Any, Kind] = {
    int: "int", float: "float", Decimal: "decimal", bool: "bool", bytes: "bytes", date: "date", time: "time",
    datetime: "datetime", timedelta: "duration",
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class Column:
    """One field. ``key`` is its name in a stored record, and ``names`` are all that a file may use for it.

    ``options`` are the forms that it can have, apart from None.
    """

    key: str
    names: tuple[str, ...]
    kind: Kind = "any"
    options: tuple[Form, ...] = ()
    is_required: bool = False
    allows_none: bool = False
    has_empty_default: bool = False

    @property
    def is_empty_cell_text(self) -> bool:
        """Whether an empty cell is the empty text. Otherwise it is None, or else the default."""
        return self.kind in ("text", "bytes") and not self.allows_none and (self.is_required or self.has_empty_default)

    def is_spelled(self, name: str) -> bool:
        """Whether ``name`` is one of its names even if signs count."""
        return loosely(name) in map(loosely, (self.key, *self.names))


class Columns:
    """The columns for a class of records, and the names by which a file may refer to them.

    ``ignores_signs``: only the letters and digits of a name count, so that "Temp (°C)" is ``temp_c``.
    """

    def __init__(self, cls: Any, *, ignores_signs: bool = False) -> None:
        root = converter_of(cls).root
        self.fields = [_column(root.cls, field) for field in root.fields if field.name]
        # A tag or a computed field is stored too, so an export without the model has it.
        derived = [Column(key, (key,)) for key, name in keys_of(root.cls).items() if name is None]
        columns = [*derived, *self.fields]
        self._exact = {name: column for column in columns for name in column.names}
        self._exact |= {column.key: column for column in columns}
        self._simplify = _letters_and_digits if ignores_signs else loosely
        self._loose: dict[str, Column | None] = {}  # by the simplified name; None if that is ambiguous
        for name, column in self._exact.items():
            is_unique = self._loose.get(self._simplify(name), column) is column
            self._loose[self._simplify(name)] = column if is_unique else None

    def find(self, name: str) -> Column | None:
        """The column that a file calls ``name``."""
        return self._exact.get(name) or self._exact.get(name.strip()) or self._loose.get(self._simplify(name))

    def names(self) -> Collection[str]:
        return self._exact.keys()


def loosely(name: str) -> str:
    """``name`` without case, spaces and joining marks, so that "Unit Price" equals "unit_price"."""
    folded = normalize("NFKC", name).casefold()
    return "".join(character for character in folded if character.isprintable() and character not in " _-.")


def _letters_and_digits(name: str) -> str:
    # The vowels of many scripts are marks.
    return "".join(character for character in loosely(name) if unicodedata.category(character)[0] in "LMN")


def id_column_beside(names: Collection[str]) -> str:
    """Return an unused name for the column of ids. A field ``id`` cannot serve, since it may differ from the id."""
    taken = set(map(loosely, names))
    name = "id"
    while loosely(name) in taken:
        name = f"record_{name}"
    return name


def _column(cls: Any, field: Field) -> Column:
    names = tuple(key for key, name in keys_of(cls).items() if name == field.name)
    key = field.key
    default = constant_defaults(cls).get(str(field.name))
    if declared := model_fields(cls).get(field.key):
        default = declared.default
        if cls.model_config.get("serialize_by_alias"):
            key = declared.serialization_alias or key
    options = options_of(field.form)
    present = tuple(option for option in options if option.cls is not NoneType)
    return Column(
        key=key,
        names=(*names, str(field.name)),
        kind=_common_kind(present),
        options=present,
        is_required=field.is_required,
        allows_none=any(option.cls is NoneType or option.kind == "any" or None in option.choices for option in options),
        has_empty_default=isinstance(default, str) and not default,
    )


def _common_kind(options: tuple[Form, ...]) -> Kind:
    kinds = {_kind(option) for option in options}
    if kinds == {"int", "float"}:
        return "number"
    if kinds == {"choice"} and not _are_distinct_words([choice for option in options for choice in option.choices]):
        return "any"
    return kinds.pop() if len(kinds) == 1 else "any"


def _kind(form: Form) -> Kind:
    match form.kind:
        case "leaf" | "text":
            return _LEAVES.get(form.cls, "text")
        case "choice":
            return "int" if any(isinstance(choice, Flag) for choice in form.choices) else "choice"
        case "list" | "tuple" | "dict" | "structure" | "model":
            return "nested"
    if getattr(form.annotation, "__name__", "") == "EmailStr":
        return "text"
    return _LEAVES.get(pydantic_leaf(form.annotation), "any")


def _are_distinct_words(choices: list[Any]) -> bool:
    """Whether a cell can name each choice without JSON. With both 1 and "1", it cannot."""
    values = [plain(choice) for choice in choices if choice is not None]
    return all(type(value) in (str, int) for value in values) and len(set(map(str, values))) == len(values)
