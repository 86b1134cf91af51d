"""Implements ``Client.duplicates``."""

from contextlib import aclosing

from msgspec.structs import replace

from gossamer.crdt.core.errors import Duplicate
from gossamer.crdt.tables.api.unique import sorted_duplicates
from gossamer.mesh.control.client.connection import Connection
from gossamer.mesh.control.client.table_memory import TableMemory
from gossamer.mesh.control.requests.unique_requests import ListDeclaredDuplicates, ListDuplicates


async def duplicates_in(connection: Connection, memory: TableMemory, space: str) -> list[Duplicate]:
    """Ask the member about each constraint with which the client has opened a table, and about the declared tables."""
    handles = dict(memory.unique.get(space, {}))
    duplicates = []
    with memory.handling_refusals(space):
        for (_, fields), table in handles.items():
            duplicates += await _groups(connection, ListDuplicates(table=replace(table._target(), unique=(fields,))))
        duplicates += await _groups(connection, ListDeclaredDuplicates(memory.latest_writes.get(space), space=space))
    return sorted_duplicates(duplicates)


async def _groups(connection: Connection, request: ListDuplicates | ListDeclaredDuplicates) -> list[Duplicate]:
    groups: dict[int, tuple[str, str, list[str], list[str]]] = {}
    async with aclosing(connection.stream(request)) as items:
        async for item in items:
            if item is None:
                groups.clear()
                continue
            number, rule, table, fields, ids = item
            *_, known_ids = groups.setdefault(number, (rule, table, fields, []))
            known_ids += ids
    return [Duplicate(*group) for group in groups.values()]
