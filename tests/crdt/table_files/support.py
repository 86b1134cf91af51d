"""Reads a whole file at once."""

from __future__ import annotations

import io
from typing import Any, NamedTuple

from gossamer.crdt.table_files.reading import open_table
from gossamer.crdt.table_files.records import ImportedRecord


class WholeTable(NamedTuple):
    entries: list[ImportedRecord]
    notices: list[str]


def read_table(content: bytes, cls: Any, id_name: str | None = None, **options: Any) -> WholeTable:
    with open_table(io.BytesIO(content), cls, id_name, **options) as table:
        entries = [record for batch in table.batches() for record in batch]
        return WholeTable(entries, table.notices())
