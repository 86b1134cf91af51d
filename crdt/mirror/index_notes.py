"""The notes with which a later process continues with the rows of a table. They are always committed with the rows.

The rows match the note "blocks", except for the ids and ranges in the note "stale", and for the ids that the table's
log has got since that was written.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import is_
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from gossamer.crdt.core.blocks import Block
from gossamer.crdt.mirror.index_backlog import Positions
from gossamer.crdt.mirror.index_models import SavedModels

if TYPE_CHECKING:
    from gossamer.crdt.mirror.mirror_database import MirrorDatabase
    from gossamer.crdt.mirror.mirror_table import MirrorTable

LOGGED_AFTER_MAX = 1024  # ids in the log after which "stale" is written anew. A restart reads their records

Blocks = list[Sequence[Block]]  # the blocks of each map that the table reads

_encode = msgspec.msgpack.Encoder().encode
_decode_blocks: Callable[[bytes], Any] = msgspec.msgpack.Decoder(list[list[Block]]).decode
_decode_stale = msgspec.msgpack.Decoder(tuple[list[str], list[Positions], int]).decode


class SavedRows(NamedTuple):
    """A table of an earlier process, with the ids and ranges whose rows may not match the saved blocks."""

    table: MirrorTable
    models: SavedModels
    ids: list[str]
    ranges: list[Positions]


class IndexNotes:
    """Knows what the file has, so that a commit writes only the notes that differ."""

    def __init__(self) -> None:
        self._written: dict[str, bytes] = {}
        self._blocks: Blocks | None = None
        self._stale_at: int | None = None  # the length of the log when "stale" was written. None if it is out of date

    def load(self, database: MirrorDatabase, name: str, log: bytes) -> SavedRows | None:
        """Return the table ``name``, if it was saved. Raises ``Failure``, ``KeyError`` and msgspec's errors."""
        from gossamer.crdt.mirror.mirror_table import Counts, MirrorTable, Schema, changes_since

        notes = database.notes(name)
        if "schema" not in notes:
            return None
        schema = msgspec.msgpack.decode(notes["schema"], type=Schema)
        table = MirrorTable(database, name, log, schema, msgspec.msgpack.decode(notes["counts"], type=Counts))
        ids, ranges, stale_at = _decode_stale(notes["stale"])
        _, logged = changes_since(database.connection, table.layout, (log, stale_at))
        if logged is None:
            return None
        self._written = notes
        self._stale_at = stale_at
        return SavedRows(table, msgspec.msgpack.decode(notes["models"], type=SavedModels), [*ids, *logged], ranges)

    def blocks_or(self, present: Blocks) -> Blocks:
        """Return the blocks that ``load`` has found. They are the ``present`` objects if they equal those."""
        raw = self._written["blocks"]
        self._blocks = present if raw == _encode(present) else _decode_blocks(raw)
        assert self._blocks is not None
        return self._blocks

    def has_blocks(self, blocks: Blocks) -> bool:
        return self._blocks is not None and all(map(is_, blocks, self._blocks))

    def forget_stale(self) -> None:
        """Note that records have become stale which neither the log nor the blocks will show."""
        self._stale_at = None

    def write(
        self,
        table: MirrorTable,
        models: bytes,
        blocks: Blocks,
        stale: Callable[[], tuple[list[str], list[Positions]]],
        is_thorough: bool,
    ) -> None:
        """``stale`` returns all ids and ranges whose rows may not match ``blocks``."""
        notes = {"models": models, "schema": _encode(table.schema), "counts": _encode(table.counts)}
        logged = table.counts.logged
        if not self.has_blocks(blocks):
            self._blocks = blocks
            self._stale_at = None
            notes["blocks"] = _encode(blocks)
        if is_thorough or self._stale_at is None or logged - self._stale_at > LOGGED_AFTER_MAX:
            self._stale_at = logged
            notes["stale"] = _encode((*stale(), logged))
        table.database.put_notes(table.name, {part: it for part, it in notes.items() if it != self._written.get(part)})
        self._written |= notes
