"""Chooses the CRDT type of each field of a model, which decides how concurrent edits of that field merge.

Models and dicts become maps, lists and sets keep their type, and all else is a register. A marker in the annotation
chooses a counter or a text instead, as in ``Annotated[int, Counter]``. A ``Form`` is a parsed annotation.
"""

from collections.abc import Iterator, Sequence
from datetime import datetime, time
from decimal import Decimal
from enum import Enum, auto
from functools import cached_property
from types import NoneType
from typing import Annotated, Any, TypeAlias, get_args, get_origin

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.sizes import WRITE_BYTES_MAX
from gossamer.crdt.core.value import Value
from gossamer.crdt.engine.packing import UNPACKED_MAX
from gossamer.crdt.typed.fields import declared_defaults, empty_defaults, factories_of, keys_of, model_fields
from gossamer.crdt.typed.forms import Field, Form
from gossamer.crdt.typed.hints import is_unresolved, type_name
from gossamer.crdt.types.counter import Counter
from gossamer.crdt.types.handle import Handle
from gossamer.crdt.types.placeholders import EMPTY
from gossamer.crdt.types.text import Text

SPELLED_TYPES = (Decimal, float, datetime, time)  # see ``Shape.cls``
ITEM_BYTES_MIN = 3  # of an item of a list, with its header
WRITTEN_BYTES_MIN = 13  # of the operation that writes a register in a record, with its path

# The key of a list, or None for the entry of a dict, and the path of a field in its items.
ItemDefault: TypeAlias = tuple[str | None, tuple[str, ...]]


class Shape:
    """The shared type of a value. A model has the shapes of its ``fields``; a dict or list one for its ``entries``."""

    def __init__(self) -> None:
        self.kind = "register"
        # Inside a plain value, all is stored in one register. ``save`` still merges it as the kind that it declares.
        self.declared_kind = "register"
        self.item: Shape | None = None  # of a list, also if its items are plain values
        self.fields: dict[str, Shape] = {}
        self.entries: Shape | None = None
        self.identity = "id"  # the field by which an item of a list is recognised
        # The class of a register whose equal values can be stored differently, such as the decimals 3.4 and 3.40.
        self.cls: type | None = None
        self.is_frozen = False  # if so, a program changes an item by replacing it with another object
        # In an item, the fields that are not stored while they are empty, and whose default may not be empty.
        self.defaulted: frozenset[str] = frozenset()

    @cached_property
    def is_nested(self) -> bool:
        """Whether there may be another model inside this one."""
        return any(field.fields or field.entries is not None for field in self.fields.values())

    @cached_property
    def is_flat(self) -> bool:
        """Whether it is a model whose fields are all registers, or lists of plain values."""
        fields = self.fields.values()
        return self.entries is None and all(
            field.kind == "register" or (field.kind == "list" and field.entries is None) for field in fields
        )

    @cached_property
    def has_lists(self) -> bool:
        return any(field.kind == "list" for field in self.fields.values())

    @cached_property
    def entry_bytes_min(self) -> int:
        """The least that a change takes for each entry of a list, set or dict. 0 for other shapes."""
        if self.kind == "set":
            return WRITE_BYTES_MAX // UNPACKED_MAX
        if self.kind == "list":
            fields = () if self.entries is None else self.entries.fields.values()
            return ITEM_BYTES_MIN + WRITTEN_BYTES_MIN * any(field.kind == "register" for field in fields)
        return WRITTEN_BYTES_MIN if self.kind == "map" and self.entries is not None else 0

    @cached_property
    def part_paths(self) -> frozenset[tuple[str, ...]]:
        """For a model in a list, the paths of its maps, lists, sets, texts and counters."""
        parts = {key: field for key, field in self.fields.items() if field.kind in EMPTY}
        return frozenset((key, *inner) for key, part in parts.items() for inner in ((), *part.part_paths))

    @cached_property
    def item_defaults(self) -> frozenset[ItemDefault]:
        """For a record, the ``defaulted`` fields of its items, and the parts inside those."""
        found = set()
        shapes = [self]
        for shape in shapes:
            children: dict[str | None, Shape | None] = {None: shape.entries}
            children.update(shape.fields.items())
            for key, child in children.items():
                if child is None:
                    continue
                if child.kind == "list" and child.entries is not None:
                    found.update({(key, path) for path in defaulted_paths(child.entries)})
                elif child.kind == "map" and child not in shapes:
                    shapes.append(child)
        return frozenset(found)

    def at(self, key: str) -> Shape:
        return self.fields.get(key) or self.entries or REGISTER

    def kind_for(self, value: Value) -> str:
        """The kind of object that holds ``value``. The None of an optional field is a register."""
        return self.kind if self.kind in EMPTY and type(value) is type(EMPTY[self.kind]) else "register"


REGISTER = Shape()


def defaulted_paths(item: Shape) -> Iterator[tuple[str, ...]]:
    """The paths of an item's ``defaulted`` fields, and of the parts inside those."""
    for key, field in item.fields.items():
        if key in item.defaulted:
            yield from ((key, *inner) for inner in ((), *field.part_paths))
        elif field.kind == "map":
            yield from ((key, *inner) for inner in defaulted_paths(field))


class _Inside(Enum):
    """What contains a field. That limits the shared types that the field can have."""

    RECORD = auto()
    # A model or dict in a list. No marks record removals there (see ``reading``), so its optional fields and the
    # entries of its dicts are registers.
    ITEM = auto()
    VALUE = auto()  # a plain value, which each write replaces as a whole


class ShapeBuilder:
    """Builds ``root``, the shape of a model. Raises ``InvalidValue`` for a marker that would have no effect."""

    def __init__(self, model: Form) -> None:
        self._known: dict[tuple[Form, _Inside], Shape] = {}
        self.root = self._shape(model, _Inside.RECORD)
        self.has_items = any(inside is _Inside.ITEM for _, inside in self._known)

    def _shape(self, form: Form, inside: _Inside, markers: tuple[Any, ...] = ()) -> Shape:
        removable = _Inside.RECORD if inside is _Inside.RECORD else _Inside.VALUE
        if get_origin(form.annotation) is Annotated:
            markers = (*markers, *get_args(form.annotation)[1:])
        for part in (form.annotation, *markers):
            if is_unresolved(part):
                raise InvalidValue(part.reason)
        present = without_none(form)
        if present is not form:
            return self._shape(present, removable, markers)
        shape = Shape()
        if chosen := [marker for marker in markers if is_marker(marker)]:
            shape.kind = shape.declared_kind = _marked_kind(form, chosen[0], inside)
            return shape
        if (form, inside) in self._known:
            return self._known[form, inside]
        self._known[form, inside] = shape  # before its fields, which may refer to it
        if form.cls in SPELLED_TYPES:
            shape.cls = form.cls
        shape.declared_kind = _kind_of(form)
        if inside is not _Inside.VALUE:
            shape.kind = shape.declared_kind
        if form.fields or form.extra:
            self._add_fields(shape, form, inside if shape.kind == "map" else _Inside.VALUE)
            if form.extra:
                shape.entries = self._shape(form.extra, removable)  # they merge as the entries of a dict do
        elif form.kind == "dict":
            shape.entries = self._shape(form.parts[1], removable)
            shape.is_frozen = not issubclass(form.cls, dict)  # a ``frozendict``
        elif shape.kind == "list" and inside is _Inside.RECORD and _kind_of(form.parts[0]) == "map":
            shape.item = shape.entries = self._shape(form.parts[0], _Inside.ITEM)
        elif shape.declared_kind == "list":
            shape.item = self._shape(form.parts[0], _Inside.VALUE)
        else:
            for part in form.parts:
                self._shape(part, _Inside.VALUE)
        return shape

    def _add_fields(self, shape: Shape, form: Form, inside: _Inside) -> None:
        keys = [field.key for field in form.fields if field.name]
        if keys and shape.identity not in keys:
            shape.identity = keys[0]
        shape.is_frozen = _is_frozen(form)
        pydantic_fields = model_fields(form.cls)  # which hold the markers apart from the annotation
        for key, field in fields_by_key(form).items():
            markers = tuple(getattr(pydantic_fields.get(field.key), "metadata", ()))
            try:
                shape.fields[key] = self._shape(field.form, inside, markers)
            except InvalidValue as wrong:
                wrong.below(key)
                raise
            if inside is _Inside.ITEM and shape.fields[key].kind in EMPTY and _has_own_default(form.cls, field):
                shape.defaulted |= {key}


def _has_own_default(cls: Any, field: Field) -> bool:
    """Whether the default may differ from an empty collection, or from a nested model with its own defaults."""
    if field.is_required or not field.name or field.name in empty_defaults(cls):
        return False
    factory = factories_of(cls).get(field.name)
    if factory is not None:
        return factory is not field.form.cls
    constants = {name: declared.default for name, declared in model_fields(cls).items()} or declared_defaults(cls)
    return bool(field.form.fields or constants.get(field.name))


def fields_by_key(form: Form) -> dict[str, Field]:
    """The fields by each key under which they may be stored."""
    fields = {field.key: field for field in form.fields}
    if form.kind == "model":
        return {key: fields[name] for key, name in keys_of(form.cls).items() if name is not None}
    return fields


def options_of(form: Form) -> list[Form]:
    """The forms in which a value of ``form`` can be stored."""
    if form.kind in ("union", "custom"):
        return [option for part in form.parts for option in options_of(part)]
    if getattr(form.cls, "__pydantic_root_model__", False):
        return options_of(form.fields[0].form)
    return [form]


def options_at(options: Sequence[Form], step: str | int) -> list[Form]:
    """The forms of the item or entry at ``step``."""
    parts: list[Form] = []
    for form in options:
        if form.kind in ("list", "dict"):
            parts.append(form.parts[-1])
        elif isinstance(step, int):
            parts += form.parts[step : step + 1]
        elif field := fields_by_key(form).get(step):
            parts.append(field.form)
        elif form.extra:
            parts.append(form.extra)
    return [option for part in parts for option in options_of(part)]


def without_none(form: Form) -> Form:
    options = [option for option in form.parts if option.cls is not NoneType]
    return options[0] if form.kind == "union" and len(options) == 1 else form


def _kind_of(form: Form) -> str:
    if form.kind == "list" and form.cls is not tuple:
        return "list" if form.cls is list else "set"
    if form.kind == "model":
        return "register" if getattr(form.cls, "__pydantic_root_model__", False) else "map"
    return "map" if form.kind == "dict" or (form.kind == "structure" and not form.is_positional) else "register"


def _is_frozen(form: Form) -> bool:
    is_frozen_dataclass = getattr(getattr(form.cls, "__dataclass_params__", None), "frozen", False)
    is_frozen_attrs = getattr(form.cls.__setattr__, "__name__", "") == "_frozen_setattrs"
    is_frozen_model = getattr(form.cls, "model_config", {}).get("frozen")
    return bool(is_frozen_dataclass or is_frozen_attrs or is_frozen_model or form.config("frozen"))


def is_marker(marker: Any) -> bool:
    """Whether an item of ``Annotated`` is meant to choose a shared type.

    ``collections.Counter`` and ``typing.Text`` count too, so that importing one by mistake gives an error.
    """
    is_ours = isinstance(marker, type) and issubclass(marker, Handle)
    return is_ours or marker is str or getattr(marker, "__name__", None) in ("Counter", "Text")


def _marked_kind(form: Form, marker: Any, inside: _Inside) -> str:
    if (form.cls, marker) not in ((int, Counter), (str, Text)):
        raise InvalidValue(
            f"a field of {type_name(form.cls)} cannot have the marker {marker.__module__}.{marker.__name__}: use "
            "`Annotated[int, Counter]` or `Annotated[str, Text]`, with the classes of `gossamer.crdt`"
        )
    if inside is _Inside.VALUE:
        raise InvalidValue(
            f"a {marker.__name__} cannot merge here, since the value around it is replaced as a whole: make it a field "
            "of the record, of a nested model, or of the model in a list or dict"
        )
    return str(marker._store.kind)
