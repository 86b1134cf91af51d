"""An archive in memory, for tests and simulated worlds."""

from collections.abc import Sequence
from typing import Self

from gossamer.mesh.integrations.archive.interface import ArchiveQuery, ArchiveRow, Kind


class MemoryArchive:
    """An ``Archive`` in a dict, without a limit. Several nodes may share one. While ``is_down``, every call fails."""

    def __init__(self) -> None:
        self.is_down = False
        self._rows: dict[tuple[Kind, str], ArchiveRow] = {}

    async def __aenter__(self) -> Self:
        self._check()
        return self

    async def __aexit__(self, *_: object) -> None:
        pass

    async def put(self, rows: Sequence[ArchiveRow]) -> None:
        """See ``Archive.put``."""
        self._check()
        for row in rows:
            if (old := self._rows.get((row.kind, row.row_id))) is None or old.version < row.version:
                self._rows[row.kind, row.row_id] = ArchiveRow.unpack(row.pack())

    async def find(self, query: ArchiveQuery) -> list[ArchiveRow]:
        """See ``Archive.find``."""
        self._check()
        return query.select(self._rows.values())

    async def prune(self, kind: Kind, before_ms: int) -> None:
        """See ``Archive.prune``."""
        self._check()
        self._rows = {key: row for key, row in self._rows.items() if row.kind != kind or row.at_ms >= before_ms}

    def _check(self) -> None:
        if self.is_down:
            raise ConnectionError("the in-memory archive is down")
