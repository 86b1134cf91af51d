"""Implements ``Client.duplicates``."""

from __future__ import annotations

from contextlib import aclosing
from typing import Any

from msgspec.structs import replace

from gossamer.crdt.core.errors import Duplicate
from gossamer.crdt.tables.unique import Fields
from gossamer.mesh.control.client.table_memory import TableMemory
from gossamer.mesh.control.client.table_reads import TableReads
from gossamer.mesh.control.unique_requests import ListDuplicates


async def duplicates_in(memory: TableMemory, space: str) -> list[Duplicate]:
    """Ask the member about each constraint with which the client has opened a table of ``space``."""
    handles = dict(memory.unique.get(space, {}))
    duplicates = []
    for key, fields in sorted(handles):
        duplicates += await _groups(handles[key, fields], fields)
    return duplicates


async def _groups(table: TableReads[Any], fields: Fields) -> list[Duplicate]:
    request = ListDuplicates(table=replace(table._target(), unique=(fields,)))
    groups: dict[int, tuple[str, list[str]]] = {}
    with table._memory.handling_refusals(table._space):
        async with aclosing(table._connection().stream(request)) as items:
            async for item in items:
                if item is None:
                    groups.clear()
                    continue
                number, rule, ids = item
                _, known_ids = groups.setdefault(number, (rule, []))
                known_ids += ids
    return [Duplicate(rule, table._key, fields, ids) for rule, ids in groups.values()]
