"""The requests of one connection to the node of its directory. The methods block, and raise ``sqlite3.Error``."""

import asyncio
from collections.abc import Callable, Collection
from functools import partial
from typing import Any, NamedTuple

from gossamer.crdt.core.root_errors import TryAgain
from gossamer.crdt.declared.catalog import untyped_model
from gossamer.crdt.declared.changeset import Changeset
from gossamer.crdt.mirror.sql_tables import ID_COLUMN
from gossamer.crdt.tables.declared_names import CATALOG
from gossamer.mesh.base.callbacks import log
from gossamer.mesh.base.error_values import EXPECTED
from gossamer.mesh.client import Client
from gossamer.mesh.control.client.blocks import open_block
from gossamer.mesh.control.client.held_turn import LeasedTurn, LockedTurn, held_turn
from gossamer.mesh.control.client.sent_write import send_write
from gossamer.mesh.control.requests.declared_requests import (
    CommitDeclared,
    FindSkippedMigration,
    IsNameTaken,
    ListClassTables,
    ShareClassTables,
    ShareDeclared,
)
from gossamer.mesh.control.requests.table_requests import WAIT_MAX_S, GivenTable, Target
from gossamer.mesh.control.session import Session
from gossamer.mesh.core import data_in_use
from gossamer.mesh.core.blocking import Blocking
from gossamer.mesh.core.control_request import ControlRequest
from gossamer.mesh.dbapi.errors import InsideBlock, OnOwnLoop, translated
from gossamer.mesh.state.disk.index_files import IndexFiles

_CATALOG_OUTLINE = untyped_model(()).outline.encode()


class Grant(NamedTuple):
    """Access to the file of a space. It ends with the ``session``, since the node may then have ended."""

    files: IndexFiles
    epoch: bytes
    session: Session


class NodeCalls:
    """``blocking`` is the blocking form of a client with ``node=``."""

    _starts_in_caller = ("_ask", "_begin", "_commit")

    def __init__(self, blocking: Blocking, space: str) -> None:
        self._client: Client = blocking._live
        self._blocking = blocking
        self._space = space
        self._turn: LockedTurn | LeasedTurn | None = None
        self._is_settled = True  # no commit of this turn may still be on its way
        self.timeout_s = self._client._timeout_s

    def require_other_thread(self) -> None:
        """Raise ``Misuse`` on an event loop that has to answer the requests."""
        if asyncio._get_running_loop() is None:
            return
        assert self._client._folder is not None
        if self._blocking._thread.is_here() or data_in_use.is_on_loop_of(self._client._folder.path()):
            raise OnOwnLoop(
                "a blocking connection cannot be used on the event loop of its own node, which would then never "
                "answer: use an engine for gossamer+async://, or a thread, as with asyncio.to_thread()"
            )

    def _call(self, method: Callable[..., Any], *arguments: Any, is_commit: bool = False) -> Any:
        self.require_other_thread()
        try:
            return self._blocking._do(method, *arguments)
        except EXPECTED as error:
            raise translated(error, is_commit=is_commit) from error

    async def _ask(self, request: ControlRequest) -> Any:
        return await self._client._connection().ask(request)

    # -- reading -------------------------------------------------------------------------------------------------------

    def share(self, *, for_write: bool, unusable: tuple[int, int] | None = None) -> Grant:
        lock_wait_s = min(self.timeout_s, WAIT_MAX_S) if for_write else None
        grant: Grant = self._call(self._share, ShareDeclared(lock_wait_s, unusable, space=self._space))
        return grant

    async def _share(self, request: ShareDeclared) -> Grant:
        connection = self._client._connection()
        stream, epoch, warning = await connection.ask(request)
        warned = self._client._tables.sql_warnings
        if warning is not None and (self._space, "", warning) not in warned:
            warned.add((self._space, "", warning))
            log.warning("%s", warning)
        assert self._client._folder is not None
        return Grant(IndexFiles(self._client._folder.path(), stream), epoch, await connection.session())

    def share_class_tables(
        self, names: Collection[str], *, shares_all: bool, unusable: tuple[int, int] | None
    ) -> list[tuple[str, bytes, bool]]:
        """Return the key, the outline and the strictness of each table with a class that has one of these names."""
        request = ShareClassTables(frozenset(names), shares_all, unusable, space=self._space, tables=self._opened())
        tables: list[tuple[str, bytes, bool]] = self._call(self._ask, request)
        return tables

    def class_columns(self) -> dict[str, list[tuple[str, str]]]:
        """Return the name and the type of each column, by the key of each table with a class."""
        listed = self._call(self._ask, ListClassTables(space=self._space, tables=self._opened()))
        return {key: [(ID_COLUMN, "TEXT"), *map(tuple, fields)] for key, fields in listed.items()}

    def _opened(self) -> tuple[GivenTable, ...]:
        return tuple(table._given() for table in self._client._tables.handles.get(self._space, {}).copy().values())

    def is_name_taken(self, name: str) -> bool:
        return bool(self._call(self._ask, IsNameTaken(name, space=self._space)))

    def skipped_migration(self) -> str | None:
        text: str | None = self._call(self._ask, FindSkippedMigration(space=self._space))
        return text

    # -- writing -------------------------------------------------------------------------------------------------------

    def take_turn(self) -> None:
        """Call ``release_turn`` in any case."""
        if open_block(self._client._tables) is not None:
            raise InsideBlock("a connection cannot write inside a client's transaction, edit or batch: end that first")
        self._call(self._begin)

    async def _begin(self) -> None:
        after = partial(self._client._tables.latest_writes.get, self._space)
        self._is_settled = True
        # It may continue, since the file's token tells whether that is current.
        turn = self._turn = held_turn(self._client._connection(), self._space, after, may_continue=True)
        await turn.begun()

    def release_turn(self) -> None:
        """Any thread may call this. If Ctrl-C ends it, a further call does the rest."""
        if (turn := self._turn) is not None:
            try:
                if self._is_settled:
                    turn.note_settled()
            finally:
                turn.release()
            self._turn = None

    def forget_turn(self) -> None:
        """In a forked child, where the turn is that of the parent."""
        self._turn = None

    def commit(self, changeset: Changeset) -> None:
        self._call(self._commit, changeset, is_commit=True)

    async def _commit(self, changeset: Changeset) -> None:
        held = self._turn
        assert held is not None and held.turn is not None
        if held.is_lost:
            raise TryAgain("the transaction has lost its turn, since its client was stopped")
        connection = self._client._connection()
        await connection.watches_begun()
        catalog = Target(self._space, CATALOG, _CATALOG_OUTLINE, opened_strict=None)
        request = CommitDeclared(held.turn.token, changeset, table=catalog)
        self._is_settled = False
        await send_write(connection, self._client._tables, request, "commit")
        self._is_settled = True
