"""The mirror of a document: a local SQLite copy of its tables, for indexes and SQL. It can always be rebuilt.

It begins in memory. A node moves it to a file once a table is large, or other processes want to read it. If that file
fails, all is built again in memory.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import closing, suppress
from itertools import count
from typing import TYPE_CHECKING, Protocol

import msgspec

from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables import host

# SQLite is imported at the first query, so that a program without tables does not load it.
if TYPE_CHECKING:
    from gossamer.crdt.mirror.mirror_database import Connection, MirrorDatabase, Snapshot
    from gossamer.crdt.mirror.mirror_table import Layout, MirrorTable


# Commits after which SQLite's write-ahead log is checkpointed. Each read by SQL or by another process that
# follows a write makes one.
UNSYNCED_COMMITS_MAX = 128


class MirroredIndex(Protocol):
    """What a mirror needs from an index that keeps its rows there."""

    @property
    def table(self) -> MirrorTable | None:
        """Its rows, if it has any in the present database."""

    def shared_layout(self, doc: DocumentWriter) -> Layout | None:
        """Make its rows current, if other processes read them and that is quick. Returns None otherwise."""

    def forget(self, is_intact: bool) -> None:
        """Give up its rows, since the database is being closed."""

    def has_unsaved(self, doc: DocumentWriter) -> bool:
        """Whether its changes are worth a commit."""

    def write_notes(self, doc: DocumentWriter, is_thorough: bool) -> None:
        """Describe its rows, which are about to be committed."""


class Mirror[IndexT: MirroredIndex]:
    """The database that the ``indexes`` of one document share."""

    def __init__(self) -> None:
        self.indexes: dict[str, IndexT] = {}  # by the key of their table
        self.on_outdated: Callable[[], None] | None = None  # called once, when ``publish`` is due again
        self.published: Collection[str] = ()  # the keys of the tables in the latest catalog
        self.log_numbers = count(1)  # for the names of change logs
        self.lock = host.new_lock()  # a program may query on one of its threads while the node works on an index
        self.is_syncing = False  # ``sync`` is queued or running, so work that can wait should not write
        self.is_forked = False  # this process is a forked child of the node
        self._file_lock = host.new_lock()  # held while ``sync`` has a connection of its own
        self._database: MirrorDatabase | None = None
        self._catalog = b""  # as it was last written to that database
        self._on_failure: Callable[[Exception], None] | None = None  # called if its file fails; None while in memory

    @property
    def database(self) -> MirrorDatabase:
        if self._database is None:
            from gossamer.crdt.mirror.mirror_database import Connection, MirrorDatabase

            self._database = MirrorDatabase(Connection())
        return self._database

    @property
    def is_in_file(self) -> bool:
        return self._on_failure is not None

    def guarded[T](self, work: Callable[[], T]) -> T:
        """Do ``work``. If the file fails, report that, and do it again with a mirror in memory."""
        with self.lock:
            on_failure = self._on_failure
            if on_failure is None:
                return work()
            from gossamer.crdt.mirror.mirror_database import Failure

            try:
                return work()
            # The message of SQLite may quote damaged text, and a damaged record may not be MessagePack.
            except (Failure, UnicodeDecodeError, msgspec.DecodeError) as failure:
                self.close()
                on_failure(failure)
                return work()

    def close(self, *, is_intact: bool = False) -> None:
        """Close the database, without saving. A further query builds its index again in memory.

        ``is_intact`` says that no failure is the reason, so that its rows can be read a last time.
        """
        with self.lock:
            database = self._database
            self._database = None
            self._on_failure = None
            self._catalog = b""
            self.report_outdated()
            for index in self.indexes.values():
                index.forget(is_intact)
            if database is not None:
                with self._file_lock:
                    database.close()

    def snapshot(self, doc: DocumentWriter) -> Snapshot:
        """Return the present rows, for a statement on another thread. ``doc`` must have no open transaction."""
        self._commit(doc)
        return self.database.snapshot()

    def give_back(self, snapshot: Snapshot) -> None:
        """End the use of a snapshot. It never waits for the lock."""
        if self._database is None or not self.lock.acquire(blocking=False):
            snapshot.connection.close()
            return
        try:
            self.database.give_back(snapshot)
        finally:
            self.lock.release()

    # -- its file ------------------------------------------------------------------------------------------------------

    def move_to(
        self,
        connection: Connection,
        connect_again: Callable[[str], Connection],
        on_failure: Callable[[Exception], None],
    ) -> None:
        """Continue in the file of ``connection``. If the mirror has rows, they replace those of the file.

        Raises ``Failure``, and the mirror stays in memory then.
        """
        from gossamer.crdt.mirror.mirror_database import MirrorDatabase

        with self.lock:
            if self._database is not None:
                self._database.commit()
                self._database.connection.backup(connection)
            self._switch_to(MirrorDatabase(connection, connect_again))
            self._on_failure = on_failure

    def move_to_memory(self) -> None:
        """Close its file, and continue with a copy of the rows. The caller must delete the file, which lacks notes."""
        from gossamer.crdt.mirror.mirror_database import Connection, Failure, MirrorDatabase

        with self.lock:
            copy = Connection()
            try:
                self.database.commit()
                self.database.connection.backup(copy)
                self._switch_to(MirrorDatabase(copy))
                self._on_failure = None
            except Failure:
                self.close()

    def _switch_to(self, database: MirrorDatabase) -> None:
        self.report_outdated()
        self._catalog = b""
        with self._file_lock:
            if self._database is not None:
                self._database.close()
            self._database = database
        for index in self.indexes.values():
            if index.table is not None:
                index.table.database = database

    def leave_file(self) -> None:
        """In a forked child: forget the parent's file without closing it. A query builds its index in memory."""
        self.lock = host.new_lock()  # a thread of the parent may have held them
        self._file_lock = host.new_lock()
        self.is_syncing = False
        self.is_forked = True
        self.on_outdated = None
        if self.is_in_file:
            self._database = None
            self.close()

    def has_unsaved(self, doc: DocumentWriter) -> bool:
        """Whether it is time for ``save`` and ``sync``."""
        return self.has_long_log or (self.is_in_file and any(it.has_unsaved(doc) for it in self.indexes.values()))

    @property
    def has_long_log(self) -> bool:
        return self.is_in_file and self.database.unsynced_commits >= UNSYNCED_COMMITS_MAX

    def save(self, doc: DocumentWriter) -> None:
        """Commit to its file, with the work that is left. ``doc`` must have no open transaction."""
        self.guarded(lambda: self._commit(doc, is_thorough=True) if self.is_in_file else None)

    def publish(self, doc: DocumentWriter, log_prefix: bytes) -> bool:
        """Commit the current rows of the shared tables, with their catalog. Returns False if the file has failed.

        ``doc`` must have no open transaction.
        """
        from gossamer.crdt.mirror.mirror_database import CATALOG

        def publish() -> None:
            layouts = {}
            for key, index in self.indexes.items() if self.is_in_file else ():
                if (layout := index.shared_layout(doc)) is not None:
                    layouts[key] = msgspec.structs.replace(layout, log=log_prefix + layout.log)
            catalog = msgspec.msgpack.encode(layouts)
            if catalog != self._catalog:
                self.database.put_notes(CATALOG, {CATALOG: catalog})
                self._catalog = catalog
            self._commit(doc)
            self.published = layouts.keys()

        self.guarded(publish)
        return self.is_in_file

    def report_outdated(self) -> None:
        """Note that what was published may no longer be true."""
        on_outdated = self.on_outdated
        self.on_outdated = None
        if on_outdated is not None:
            on_outdated()

    def _commit(self, doc: DocumentWriter, is_thorough: bool = False) -> None:
        for index in self.indexes.values() if self.is_in_file else ():
            index.write_notes(doc, is_thorough)
        self.database.commit()

    def sync(self) -> None:
        """Checkpoint SQLite's write-ahead log after ``save``. This waits for the disk, so call it on a thread."""
        from gossamer.crdt.mirror.mirror_database import Failure

        # The copying needs no lock, so queries continue. Only the emptying of the log makes them wait.
        with self._file_lock, suppress(Failure):
            database = self._database
            if database is not None and database.connect_again is not None:
                with closing(database.connect_again("rw")) as connection:
                    connection.execute("PRAGMA wal_checkpoint(PASSIVE)")
        with self.lock, suppress(Failure):  # a query has begun the next transaction; the log waits for the next time
            if self._database is not None:
                self._database.unsynced_commits = 0
                self._database.drop_snapshots()
                self._database.execute("PRAGMA wal_checkpoint(TRUNCATE)")

    def drop_unused(self) -> bool:
        """Delete the rows that an earlier process has left, and no index uses. Returns False if it is damaged."""
        from gossamer.crdt.mirror.mirror_database import Failure

        with self.lock:
            try:
                used = {index.table.name for index in self.indexes.values() if index.table is not None}
                for name in self.database.names():
                    if name not in used:
                        self.database.drop(name)
            except Failure, UnicodeDecodeError, AttributeError:  # a damaged name need not be a text
                return False
            return True
