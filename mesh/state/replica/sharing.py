"""Lets the other processes of a data directory read a space's tables from the file of its mirror (``mirror_token``).

The rows are published when a reader asks, and after the next writes of clients, which will usually read again. Other
writes only clear the token, so a space that nobody reads pays nothing.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from gossamer.mesh.state.disk.index_files import IndexFiles
from gossamer.mesh.state.disk.mirror_token import EPOCH_BYTES, MirrorToken, clear_token
from gossamer.transport.base import Env

if TYPE_CHECKING:
    from gossamer.crdt import Document
    from gossamer.crdt.mirror.index import Index
    from gossamer.crdt.mirror.mirror import Mirror

# Publishing adds a third to the cost of a small write, and the node cannot see whether anybody reads the rows. After
# this many writes it waits for a reader to ask again, which costs about as much as one write.
PUBLISHED_WRITES = 32


class Sharing:
    """The token of one space. ``files`` is None without a data directory."""

    def __init__(self, env: Env, files: IndexFiles | None) -> None:
        self._env = env
        self._files = files
        self._token: MirrorToken | None = None
        self._mirror: Mirror[Index] | None = None
        self._log_prefix = b""
        self._writes_left = 0  # of ``PUBLISHED_WRITES``
        if files is not None:
            clear_token(files.token)

    @property
    def log_prefix(self) -> bytes:
        """Begins the names of change logs for clients, since a position from another member or run must not match."""
        self._log_prefix = self._log_prefix or self._env.entropy(EPOCH_BYTES)
        return self._log_prefix

    def share(self, index: Index) -> bytes:
        """Include ``index`` from now on, whose mirror is in its file. Returns the epoch. Raises ``OSError``."""
        assert self._files is not None
        if self._token is None:
            self._token = MirrorToken(self._files.token, self._env.entropy(EPOCH_BYTES))
        self._mirror = index.mirror
        self._writes_left = PUBLISHED_WRITES
        if index.key not in index.mirror.published:
            index.is_shared = True
            index.mirror.report_outdated()
        return self._token.epoch

    def count_write(self) -> bool:
        """Note a write of a client, and return whether to publish it."""
        if not self._writes_left:
            return False
        self._writes_left -= 1
        return True

    def publish(self, doc: Document) -> None:
        """Bring the shared rows up to date and set the token, unless that would have to wait."""
        mirror = self._mirror
        if self._token is None or mirror is None or mirror.on_outdated is not None or doc.is_in_transaction:
            return
        if mirror.lock.acquire(blocking=False):
            try:
                if mirror.publish(doc, self.log_prefix) and self._token is not None:
                    mirror.on_outdated = self._token.clear
                    self._token.set()
            finally:
                mirror.lock.release()

    def end(self) -> None:
        """Stop all readers. Each has to ask again, and then opens the file anew."""
        if self._mirror is not None:
            self._mirror.report_outdated()
        if self._token is not None:
            self._token.close()
        self._token = None
