"""Updates the query indexes of a space's large tables in the background, and saves them in an SQLite file (mirror).

A small table needs neither, since a query brings its index up to date in a few milliseconds. It is in the file only for
the other processes of the directory (``sharing``).
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any

import msgspec

from gossamer.crdt.core.errors import Duplicate
from gossamer.crdt.tables.declared_names import has_declarations
from gossamer.crdt.tables.searches import NotCurrent
from gossamer.mesh.base.callbacks import log
from gossamer.mesh.base.errors import Closed
from gossamer.mesh.base.pinned_path import file_identity
from gossamer.mesh.base.state_config import TURN_NS_MAX
from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.disk.fork_gate import GATE
from gossamer.mesh.state.disk.index_files import IndexFiles
from gossamer.mesh.state.disk.volume import VolumeFull, directory_of, disk_space
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.mesh.state.replica.sharing import Sharing
from gossamer.mesh.state.replica.writing.writer import LogWriter
from gossamer.transport.base import MILLISECOND, StorageFault, Thread, Timer
from gossamer.transport.system import at_fork

if TYPE_CHECKING:
    from gossamer.crdt.mirror.index import Index
    from gossamer.crdt.mirror.mirror import Mirror
    from gossamer.mesh.state.replica.sql_publisher import SqlPublisher
    from gossamer.mesh.state.replica.statements import Statements

STEPS_MAX = 16  # in one turn; the limit on time does not work in the simulator, whose clock stands still
CHECK_PAUSE_NS = 2 * MILLISECOND  # the shortest pause between two steps of a check
OFFLOADED_ROWS_MIN = 20_000  # SQLite indexes fewer rows in about the time of a turn
CACHE_SHARE = 4  # SQLite's cache for the mirror of one space is `cache_bytes_max` divided by this


def _copy_keys_for_child() -> None:
    if (views := sys.modules.get("gossamer.crdt.mirror.ids_view")) is not None:  # else no table has returned its keys
        views.detach_all()


at_fork(lambda: None, before=_copy_keys_for_child)


class Indexes:
    """Maintains the indexes of the tables that the program or a client has opened in one space."""

    def __init__(self, services: Services, state: SpaceState, writer: LogWriter) -> None:
        self._services = services
        self._state = state
        self._writer = writer
        directory = directory_of(services.storage)
        self._files = None if directory is None else IndexFiles(directory, state.name)
        self.sharing = Sharing(services.env, self._files)
        self._mirror: Mirror[Index] | None = None  # the document's mirror, once a table is open
        self._may_use_file = self._files is not None  # until the file fails
        self._statements: Statements | None = None
        self._sql: SqlPublisher | None = None
        if self._files is not None:
            self._files.clear_sql_tokens()  # of a killed node
        self._wanted: list[Sequence[Index]] = []  # by the statements that wait for them
        self._is_turn_of_statements = False
        self._timer: Timer | None = None  # for the next turn of updates
        self._checking: Timer | None = None  # for the next step of a check
        self._rest_multiple = 0  # that check pauses this many times as long as its last step took
        self._is_closed = False
        self._turned = asyncio.Event()  # set by each turn of updates, and each step of a check

    @property
    def statements(self) -> Statements:
        """The SQL of this space. It is imported with the first table, so that a node starts sooner."""
        if self._statements is None:
            from gossamer.mesh.state.replica.statements import Statements

            files = None if self._is_closed else self._files  # a table can still be opened after the stop
            self._statements = Statements(self._services, self._state, self._writer, self, files)
        return self._statements

    @property
    def sql(self) -> SqlPublisher:
        """The database of the tables that SQL has declared. Raises ``Closed``."""
        if self._sql is None:
            from gossamer.mesh.state.replica.sql_publisher import SqlPublisher

            if self._is_closed:
                raise Closed(f"space {self._state.title!r}")
            cache_bytes = self._services.config.cache_bytes_max // CACHE_SHARE
            self._sql = SqlPublisher(self._services, self._state, self._writer, self._files, cache_bytes)
        return self._sql

    async def declared_duplicates(self) -> list[Duplicate]:
        """Raises ``StorageFault`` and ``Closed``."""
        if not has_declarations(self._state.doc):
            return []
        from gossamer.crdt.declared.report import duplicates_in

        return await self.sql.read(duplicates_in)

    def discard_sql(self) -> bool:
        """Delete the file of the declared tables. Returns False while a client has a transaction open there."""
        has_file = self._files is not None and self._files.sql.exists()
        return not has_file or self._is_closed or self.sql.discard_if_idle()

    def run_at_once(self, text: str, parameters: Sequence[Any], returns: Any) -> list[Any]:
        """See ``Statements.run_at_once``."""
        if self._statements is None:
            raise NotCurrent
        return self._statements.run_at_once(text, parameters, returns)

    @property
    def _is_syncing(self) -> bool:
        return self._mirror is not None and self._mirror.is_syncing

    @property
    def has_live_queries(self) -> bool:
        return self._statements is not None and bool(self._statements.live)

    def end_live_queries(self, error: Exception | None = None) -> None:
        """With an ``error``, this node may no longer read the space, and so other processes may not either."""
        if error is not None:
            self.sharing.end()
            if self._sql is not None:
                self._sql.end_sharing()
        if self._statements is not None:
            self._statements.end_live(error)

    def open(self, index: Index) -> None:
        """Start to maintain ``index``, whose table was opened."""
        is_new = index.on_behind is None
        index.on_behind = self.wake
        if self._services.env.elsewhere() or self._is_closed:
            return
        # A file of an earlier run is opened before any rows are built in memory, since those would replace it.
        if self._mirror is None:
            self._mirror = index.mirror
            if self._files is not None and self._files.mirror.exists():
                self._open_file(index.mirror)
        if (is_new or index.is_behind or index.has_unaudited) and index.is_large(self._state.doc):
            self._adopt(index)
            self.wake()

    def wake(self, pause_ns: int = 0) -> None:
        """Schedule a round of updates, unless one is scheduled."""
        env = self._services.env
        if self._timer is None and not self._is_closed and self._state.doc.stale.indexes and not env.elsewhere():
            self._timer = env.call_at(env.mono() + pause_ns, self._turn)

    async def ready(self, timeout_s: float | None) -> None:
        """Wait until no index is behind, or for ``timeout_s``: a query then does the rest."""

        def is_behind() -> bool:
            return any(index.is_behind or index.has_unaudited for index in self._maintained())

        if is_behind():
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await self._work_while(is_behind)

    async def catch_up(self, indexes: Sequence[Index]) -> None:
        """Wait until a statement can complete ``indexes`` without holding the loop. Raises ``StorageFault``."""
        self._wanted.append(indexes)
        try:
            await self._work_while(lambda: self._is_syncing or any(map(_holds_up_statements, indexes)))
        finally:
            self._wanted.remove(indexes)

    async def _work_while(self, has_work: Callable[[], bool]) -> None:
        """Wait while the background updates run. It also returns if they stop, as after a disk error."""
        if has_work():
            self.wake()
        await wait_until(lambda: (self._timer is None and not self._is_syncing) or not has_work(), self._turned)

    def _maintained(self) -> list[Index]:
        """The indexes of the large tables, and of those that were large."""
        doc = self._state.doc
        opened = [index for index in doc.stale.all_indexes() if index.on_behind is not None]
        return [index for index in opened if index.is_saved or index.is_large(doc)]

    def _turn(self) -> None:
        self._timer = None
        self._turned.set()
        if self._writer.open_transaction is not None:
            self._timer = self._services.env.call_at(self._services.env.mono() + TURN_NS_MAX, self._turn)
        elif not self._is_syncing:
            with suppress(StorageFault):  # the document is about to be replaced, which wakes this again
                self._work()

    def _work(self) -> None:
        doc = self._state.doc
        env = self._services.env
        began = env.mono()
        maintained = self._maintained()
        for index in maintained:
            self._adopt(index)
        wanted = [index for indexes in self._wanted for index in indexes]
        mirror = self._mirror
        if mirror is not None and mirror.is_in_file:
            has_unsaved = mirror.has_unsaved(doc)
            if (has_unsaved or wanted or any(index.is_behind for index in maintained)) and self._lacks_space():
                mirror.move_to_memory()
                self._on_failure(VolumeFull("the disk is almost full"))
            elif has_unsaved:
                mirror.save(doc)
                self._offload(mirror, mirror.sync, Thread.DISK)
                return
        for _ in range(STEPS_MAX):
            # Statements and other queries take turns, or a `select` would have to do what a statement has put off.
            self._is_turn_of_statements = not self._is_turn_of_statements
            for_statements = filter(_holds_up_statements, wanted)
            for_others = (index for index in maintained if index.is_behind or index.has_unaudited)
            queues = (for_statements, for_others) if self._is_turn_of_statements else (for_others, for_statements)
            due = next(chain(*queues), None)
            if due is None:
                return
            if due.table is not None and due.awaits_sqlite_index and due.table.counts.rows >= OFFLOADED_ROWS_MIN:
                self._offload(due.mirror, partial(_create_index, due), Thread.SPARE)
                return
            due.step(doc) if due.is_behind else due.audit_step(doc)
            if env.mono() - began >= TURN_NS_MAX:
                break
        self.wake(self._services.journal.give_way_ns(began))

    def _offload(self, mirror: Mirror[Index], work: Callable[[], None], thread: Thread) -> None:
        """Let a thread work on the mirror. The updates pause meanwhile."""
        mirror.is_syncing = True
        self._services.env.offload(partial(_gated, work), partial(self._on_synced, mirror), thread)

    def _on_synced(self, mirror: Mirror[Index], outcome: object) -> None:
        mirror.is_syncing = False
        self._turned.set()
        self.wake()
        if isinstance(outcome, BaseException):
            raise outcome

    # -- other processes -----------------------------------------------------------------------------------------------

    def share(self, index: Index, unusable: tuple[int, int] | None) -> bytes | None:
        """Publish ``index`` for readers of the file. Returns its epoch, or None if there can be no file.

        ``unusable`` identifies a file that the reader has inherited through a fork. The mirror then moves to a copy.
        """
        mirror = index.mirror
        files = self._files
        if files is None or not self._may_use_file or self._is_closed or self._lacks_space():
            return None
        if mirror.is_in_file and unusable is not None and unusable == file_identity(files.mirror):
            mirror.save(self._state.doc)
            files.retire_mirror()
            self._open_file(mirror)
        elif not mirror.is_in_file and self._may_use_file:
            self._open_file(mirror)
        if not mirror.is_in_file:
            return None
        try:
            epoch = self.sharing.share(index)
        except OSError:
            return None
        self.publish()
        return epoch

    def publish(self) -> None:
        """Let other processes read the latest writes, if any has asked for that before."""
        mirror = self._mirror
        if mirror is not None and mirror.is_in_file:
            self.sharing.publish(self._state.doc)
            if mirror.has_long_log or any(index.is_behind for index in self._maintained()):
                self.wake()

    # -- the file ------------------------------------------------------------------------------------------------------

    def _open_file(self, mirror: Mirror[Index]) -> None:
        """Move the mirror from memory to its file. A damaged file is replaced."""
        from gossamer.crdt.mirror.mirror_database import Failure

        files = self._files
        assert files is not None
        self.sharing.end()
        cache_bytes = self._services.config.cache_bytes_max // CACHE_SHARE
        for is_last in (False, True):
            try:
                mirror.move_to(files.connect(cache_bytes), files.connect_again, self._on_failure)
                return
            except (Failure, OSError, UnicodeDecodeError) as failure:
                files.remove_mirror()
                if is_last:
                    self._on_failure(failure)

    def _adopt(self, index: Index) -> None:
        """Keep the rows of a large table across restarts, if this node has a disk."""
        if index.is_saved or not self._may_use_file:
            return
        from gossamer.crdt.mirror.mirror_database import Failure

        self._mirror = index.mirror
        if not index.mirror.is_in_file:
            self._open_file(index.mirror)
        if not self._may_use_file:
            return
        try:
            index.resume(self._state.doc)
        except Failure, ValueError, KeyError, msgspec.DecodeError:
            self.discard()

    def _lacks_space(self) -> bool:
        """Whether the volume is almost full. The mirror stops before the records do, since it can be derived again."""
        space = disk_space(self._services.storage)
        return space is not None and space.free < 2 * space.headroom

    def discard(self) -> None:
        """Replace the mirror, which is damaged."""
        log.warning("the indexes of the space %r are damaged, and are built again", self._state.title)
        self.rebuild()

    def rebuild(self) -> None:
        """Delete the mirror. The next turns build a new one, for the tables that are open."""
        self.sharing.end()
        if self._mirror is not None:
            self._mirror.close()
        if self._files is not None:
            self._files.remove_mirror()
        self.wake()

    def _on_failure(self, failure: Exception) -> None:
        assert self._files is not None
        self._may_use_file = False
        self.sharing.end()
        self._files.remove_mirror()
        self.wake()
        log.warning(
            "the indexes of the space %r are kept in memory until the next start, since %s cannot be used: %s",
            self._state.title,
            self._files.mirror,
            failure,
        )

    # -- checking ------------------------------------------------------------------------------------------------------

    def begin_check(self, rest_multiple: int) -> None:
        """Check all stored indexes in use in the background, unless a check is running."""
        if self._checking is None and not self._is_closed:
            for index in self._in_file():
                index.begin_check()
            self._continue_check(rest_multiple, 0)

    async def check(self) -> None:
        """Check all stored indexes in use now. The others are deleted, since only their models could verify them."""
        self.discard_sql()  # building it again is as quick as a check
        if self._mirror is not None and self._mirror.is_in_file:
            if not self._mirror.drop_unused():
                self.discard()
        elif self._files is not None:
            self._files.remove_mirror()
        for index in self._in_file():
            index.begin_check()
        self._continue_check(0, 0)
        await wait_until(lambda: self._checking is None, self._turned)
        if self._mirror is not None and not self._state.doc.is_in_transaction:
            self._mirror.save(self._state.doc)  # or a crash would bring back what was corrected

    def _in_file(self) -> list[Index]:
        mirror = self._mirror
        return [*mirror.indexes.values()] if mirror is not None and mirror.is_in_file else []

    def _continue_check(self, rest_multiple: int, after_ns: int) -> None:
        env = self._services.env
        if self._checking is not None:
            self._rest_multiple = min(self._rest_multiple, rest_multiple)
        elif not self._is_closed and any(index.has_unchecked for index in self._in_file()):
            self._rest_multiple = rest_multiple
            self._checking = env.call_at(env.mono() + after_ns, self._check)

    def _check(self) -> None:
        """Check a few stored rows against the document, if there is no more urgent work."""
        env = self._services.env
        began = env.mono()
        self._checking = None
        self._turned.set()
        index = next((index for index in self._in_file() if index.has_unchecked), None)
        if index and self._timer is None and not self._is_syncing and not self._state.doc.is_in_transaction:
            with suppress(StorageFault):
                if not index.check_step(self._state.doc):
                    self.discard()
        self._continue_check(self._rest_multiple, max(CHECK_PAUSE_NS, self._rest_multiple * (env.mono() - began)))

    # -- ending --------------------------------------------------------------------------------------------------------

    def close(self) -> None:
        """Save and close the mirror, so that the next start continues with it."""
        self._stop()
        if self._statements is not None:
            self._statements.models.close(saves=True)
        if self._sql is not None:
            self._sql.close(saves=True)
        if self._mirror is not None and self._mirror.is_in_file:
            if not self._state.doc.is_in_transaction:
                self._mirror.save(self._state.doc)
            self._mirror.close(is_intact=True)
        if self._files is not None:
            self._files.remove_former()

    def remove(self) -> None:
        """Delete the indexes of a space that was dropped or closed."""
        self._stop()
        if self._statements is not None:
            self._statements.models.close(saves=False)
        if self._sql is not None:
            self._sql.close(saves=False)
        if self._mirror is not None:
            self._mirror.close(is_intact=True)
        if self._files is not None:
            self._files.remove_all()

    def _stop(self) -> None:
        self._is_closed = True
        self.sharing.end()
        for timer in (self._timer, self._checking):
            if timer is not None:
                timer.cancel()
        self._timer = None
        self._checking = None
        self._turned.set()
        if self._statements is not None:
            self._statements.close()


def _holds_up_statements(index: Index) -> bool:
    return index.is_far_behind or index.has_unaudited


def _create_index(index: Index) -> None:
    from gossamer.crdt.mirror.mirror_database import Failure

    with suppress(Failure):  # the mirror is closed then, and the next turns build it again
        index.create_index()


def _gated(work: Callable[[], None]) -> None:
    with GATE:
        work()
