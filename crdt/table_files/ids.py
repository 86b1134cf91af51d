"""Detects duplicate ids in an imported file. It uses a temporary database, since they may not fit into memory."""

import sqlite3
from collections.abc import Sequence


class SeenIds:
    """The first row of each id. Raises ``OSError`` if the disk fails or is full."""

    def __init__(self) -> None:
        # Without a name, SQLite uses a file only beyond its cache of 2 MB, and a crash leaves nothing behind.
        self._database = sqlite3.connect("")
        self._database.execute("PRAGMA journal_mode = OFF")
        self._database.execute("CREATE TABLE ids (id TEXT PRIMARY KEY, row INTEGER) WITHOUT ROWID")

    def add(self, ids: Sequence[tuple[str, int]]) -> list[tuple[str, int, int]]:
        """Note ids with their rows. Return each one that an earlier row has, with its row and that earlier one."""
        try:
            if not ids or self._database.executemany("INSERT OR IGNORE INTO ids VALUES (?, ?)", ids).rowcount == len(
                ids
            ):
                return []
            return [(id, row, first) for id, row in ids if (first := self._first_row(id)) != row]
        except sqlite3.OperationalError as error:
            raise OSError(f"cannot keep the ids in a temporary file: {error}") from error

    def _first_row(self, id: str) -> int:
        (row,) = self._database.execute("SELECT row FROM ids WHERE id = ?", (id,)).fetchone()
        return int(row)

    def close(self) -> None:
        self._database.close()
