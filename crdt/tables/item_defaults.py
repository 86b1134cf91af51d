"""Refuses a model that gives the existing items of a list a default which they could not show.

An item stores no empty list, set, dict, text or counter. So one that is older than such a field looks like one whose
field was emptied, and only the table's former model tells them apart.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, TypeAlias

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables.flat import plain_record
from gossamer.crdt.tables.reading import ids_in
from gossamer.crdt.tables.shape import Shape, without_none
from gossamer.crdt.typed.fields import declared_defaults, empty_defaults, factories_of, model_fields
from gossamer.crdt.typed.forms import Form
from gossamer.crdt.types.placeholders import EMPTY

Path: TypeAlias = tuple[str | None, ...]  # stored keys from the record to a field; None is each entry of a list or dict


def item_defaults(form: Form, shape: Shape, above: tuple[Form, ...] = (), is_in_item: bool = False) -> Iterator[Path]:
    """The fields of list items that are not stored while they are empty, and whose default is not empty."""
    form = without_none(form)
    if form in above or shape.kind == "register":
        return
    above = (*above, form)
    if shape.entries is not None:
        inner = item_defaults(form.parts[-1], shape.entries, above, is_in_item or shape.kind == "list")
        yield from ((None, *path) for path in inner)
    for name, key, part, is_required in form.fields:
        field = shape.at(key)
        if is_in_item and name and not is_required and field.kind in EMPTY and not _starts_empty(form.cls, name, part):
            yield (key,)
        else:
            yield from ((key, *path) for path in item_defaults(part, field, above, is_in_item))


def _starts_empty(cls: Any, name: str, form: Form) -> bool:
    """Whether the default is an empty collection, or a nested model with the defaults of its own fields."""
    if name in empty_defaults(cls):
        return True
    constants = {name: field.default for name, field in model_fields(cls).items()} or declared_defaults(cls)
    factory = factories_of(cls).get(name)
    try:
        default = constants.get(name) if factory is None else factory()
        return bool(default == form.cls() if form.cls is not None and form.fields else not default)
    except (TypeError, ValueError):  # the factory or the nested model needs arguments
        return False


def refuse_added_defaults(doc: DocumentWriter, key: str, former: Shape, paths: Iterable[Path]) -> None:
    """Raise ``InvalidValue`` if the table has items that are older than one of the ``item_defaults`` of a model."""
    for path in paths:
        inner = len(path) - path[::-1].index(None)  # the path of the item
        if _has_field(former, path) or not _has_field(former, path[:inner]):
            continue
        # The former model may be that of a program which reads only some fields, so the records have the last word.
        has_items = False
        for id in ids_in(doc, key):
            items = _values_at([plain_record(doc, key, id)], path[:inner])
            if _values_at(items, path[inner:]):
                break
            has_items |= bool(items)
        else:
            if has_items:
                field = "".join("[]" if step is None else f".{step}" for step in path).removeprefix(".")
                raise InvalidValue(
                    f"the existing items of the table {key!r} would show the new field {field} as empty, instead of "
                    "its default. Give it an empty default, or make it optional with `| None`"
                )


def _has_field(shape: Shape | None, path: Path) -> bool:
    for step in path:
        if shape is not None:
            shape = shape.entries if step is None else shape.fields.get(step)
    return shape is not None


def _values_at(values: list[Value], path: Path) -> list[Value]:
    for step in path:
        maps = [value for value in values if type(value) is dict]
        if step is None:
            values = [entry for value in values if type(value) is list for entry in value]
            values += [entry for value in maps for entry in value.values()]
        else:
            values = [value[step] for value in maps if step in value]
    return values
