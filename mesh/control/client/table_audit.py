"""Finds the records of a table that a member would misread, since it cannot run the validators of a client's model.

A record that the model has written is stored as the model shows it. One from another version of the app, or from a
merge, may be refused or converted. So the client checks each record once, and again after each change of it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Mapping
from contextlib import aclosing

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.change_log import START, Position
from gossamer.crdt.tables.edits import is_equal
from gossamer.crdt.tables.model import Model
from gossamer.crdt.tables.outline import TypeOutline, outline_of
from gossamer.crdt.tables.outlined_model import outlined_model


class TableAudit:
    """What one model makes of the records of one table."""

    def __init__(self) -> None:
        self._position = START  # in the member's ``ChangeLog``. All earlier changes are checked
        self._converted: dict[str, set[str] | None] = {}  # the names of the fields by id; None if the record is refused
        self._lock = asyncio.Lock()

    async def update(
        self,
        model: Model,
        changes: Callable[[Position], Awaitable[tuple[Position, list[str] | None]]],
        fetch: Callable[[list[str] | None], AsyncGenerator[dict[str, Value], None]],
    ) -> None:
        """Check the records that have changed. For both functions, None in place of ids stands for all records."""
        asked = self._position
        position, ids = await changes(asked)
        if ids == []:
            return
        async with self._lock:
            if self._position != asked:  # another query has done some of the work
                position, ids = await changes(self._position)
            deleted = set(self._converted if ids is None else ids)
            async with aclosing(fetch(ids)) as parts:
                async for plains in parts:
                    self.check(model, plains)
                    deleted.difference_update(plains)
            for id in deleted:
                self._converted.pop(id, None)
            self._position = position

    def check(self, model: Model, plains: Mapping[str, Value]) -> None:
        """Compare these stored records with the model's view of them."""
        for id, plain in plains.items():
            names = _converted_fields(model, plain)
            if names is None or names:
                self._converted[id] = names
            else:
                self._converted.pop(id, None)

    def misread(self, names: Collection[str | None] | None) -> list[str]:
        """The ids of the records that are refused, or converted in one of these fields. None stands for all fields."""
        return sorted(
            id for id, found in self._converted.items() if found is None or names is None or not found.isdisjoint(names)
        )


def has_all_types(outline: TypeOutline) -> bool:
    """Whether it describes each value. Inside a union, for example, the node cannot tell a decimal from a string."""
    return outline.kind != "any" and all(map(has_all_types, (*outline.parts, *(it.type for it in outline.fields))))


def _converted_fields(model: Model, plain: Value) -> set[str] | None:
    try:
        shown = model.plain(model.converted(plain), {})
    except InvalidValue:
        return None
    if shown == plain or type(plain) is not dict:  # the member passes a record without fields to the client anyway
        return set()
    seen = outlined_model(outline_of(model).encode()).normalised(plain)
    return {
        name for key, name in model.names.items() if not is_equal(model.shape.at(key), shown.get(key), seen.get(key))
    }
