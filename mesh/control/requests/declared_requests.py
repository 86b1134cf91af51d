"""The control requests behind SQL connections (``mesh/dbapi``), and those that list what merges have left there."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from typing import TYPE_CHECKING, Any

from gossamer.crdt.core.marks import TABLE_MARKS, is_reserved
from gossamer.crdt.core.root_errors import TryAgain
from gossamer.crdt.declared.catalog import dropped_tables, read_catalog
from gossamer.crdt.declared.changeset import Changeset
from gossamer.crdt.declared.commit import write_changeset
from gossamer.crdt.declared.report import findings_in
from gossamer.crdt.declared.skipped_migrations import skipped_migration
from gossamer.crdt.declared.syntax import folded
from gossamer.crdt.mirror.sql_tables import TableModel, columns_of
from gossamer.crdt.tables.api.rows import Rows
from gossamer.crdt.tables.declared_names import has_declarations, was_declared
from gossamer.crdt.tables.described_model import outlined
from gossamer.crdt.tables.flat import plain_record
from gossamer.crdt.tables.reading import ABSENT, ids_in
from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.control.requests.state_requests import Key, SpaceQuery
from gossamer.mesh.control.requests.table_requests import GivenTable, TableWrite, Target, opened
from gossamer.mesh.control.server.attach import clients_of
from gossamer.mesh.core.control_request import ControlQuery, Seconds
from gossamer.mesh.trust.policy import space_need

if TYPE_CHECKING:
    from gossamer.mesh.core.node import CoreNode
    from gossamer.mesh.state.space import Space

PUBLISH_POLL_S = 0.001
PUBLISH_TRIES_MAX = 10_000  # each fails only if a write, or a read on another thread, comes in between


class ShareDeclared(SpaceQuery, frozen=True, tag="declared-share"):
    """Let the caller read the file of the declared tables, or with ``lock_wait_s`` begin a transaction there.

    ``unusable`` identifies a file that is damaged, or that the caller has inherited through a fork. The response has
    the name of the space's stream, the epoch of its file, and a warning or None.
    """

    lock_wait_s: Seconds | None = None
    unusable: tuple[int, int] | None = None

    async def answer(self, node: CoreNode) -> Any:
        async with opened(node, self.space, None) as space:
            replica = space._watchable()
            epoch = await replica.indexes.sql.share(self.lock_wait_s, self.unusable)
            if denial := replica.read_denial():
                replica.indexes.sql.end_sharing()
                raise denial
            return [replica.name, epoch, space._why_empty()]


class CommitDeclared(TableWrite, frozen=True, tag="declared-commit"):
    """The commit of a SQL transaction, which has held the ``turn``. Its ``table`` is the catalog."""

    turn: int | bytes
    changeset: Changeset

    @asynccontextmanager
    async def in_turn(self, node: CoreNode, space: Space) -> AsyncIterator[None]:
        turn = clients_of(node).turns.of(self.table.space)
        if not turn.admits(self.turn):
            raise TryAgain("the transaction has lost its turn")
        yield
        turn.latest_write = (space._doc.actor, space._doc._count(space._doc.actor))

    def write(self, rows: Rows, space: Space) -> None:
        doc = space._doc
        with space._indexes.sql.committing(), doc.deleting() if self.changeset.only_deletes else nullcontext():
            write_changeset(doc, self.changeset, is_alone=not space._replica.state.host.knows_other_disk())

    async def answer(self, node: CoreNode) -> Any:
        try:
            answer = await super().answer(node)
        except TryAgain:
            await self._acknowledge(node)  # the program's next read shows what has refused the commit
            raise
        await self._acknowledge(node)
        return answer

    async def _acknowledge(self, node: CoreNode) -> None:
        if (space := node._held(self.table.space)) is not None:
            await space._indexes.sql.acknowledge()


class IsNameTaken(SpaceQuery, frozen=True, tag="declared-name"):
    """Whether the space has a table with a class, or another value, under a key that SQL would take for ``name``."""

    name: Key

    async def answer(self, node: CoreNode) -> bool:
        async with opened(node, self.space, None) as space:
            doc = space._doc
            tables = (key.removeprefix(TABLE_MARKS) for key in doc._root.children if key.startswith(TABLE_MARKS))
            keys = [key for key in (*doc.live_keys(), *tables) if folded(key) == folded(self.name)]
            return is_reserved(self.name) or not all(was_declared(doc, key) for key in keys)


class FindSkippedMigration(SpaceQuery, frozen=True, tag="declared-skipped"):
    """The error for a program that reads the version of its database, or None."""

    async def answer(self, node: CoreNode) -> str | None:
        async with opened(node, self.space, None) as space:
            return skipped_migration(space._doc)


class _ClassTablesQuery(SpaceQuery, frozen=True, kw_only=True):
    """``tables`` are those that the client has opened."""

    tables: tuple[GivenTable, ...] = ()

    def _models(self, space: Space) -> dict[str, TableModel]:
        known = space._table_models()
        for table in self.tables:
            target = Target(self.space, table.key, table.outline, table.opened_strict, table.index)
            known[table.key] = TableModel(target.model, target.indexed, table.opened_strict is not False)
        return {key: given for key, given in known.items() if not (was_declared(space._doc, key) or is_reserved(key))}


class ListClassTables(_ClassTablesQuery, frozen=True, tag="declared-class-columns"):
    """The name and the SQL type of each field, by the key of each table with a class."""

    async def answer(self, node: CoreNode) -> Any:
        async with opened(node, self.space, None) as space:
            models = self._models(space)
        return {key: [[it.name, it.type] for it in columns_of(given.model)] for key, given in models.items()}


class ShareClassTables(_ClassTablesQuery, frozen=True, tag="declared-class-tables"):
    """Publish the tables with a class in the mirror, if their folded keys are among ``names``.

    If any is, ``shares_all`` publishes the others too. The response has a ``GivenTable`` for each that is named.
    ``unusable``: see ``Indexes.share``.
    """

    names: frozenset[str]
    shares_all: bool = False
    unusable: tuple[int, int] | None = None

    async def answer(self, node: CoreNode) -> Any:
        async with opened(node, self.space, None) as space:
            models = self._models(space)
            named = {key: given for key, given in models.items() if folded(key) in self.names}
            if named:
                await self._publish(space, models if self.shares_all else named)
            return [[key, outlined(it.model).outline.encode(), it.is_strict] for key, it in named.items()]

    async def _publish(self, space: Space, models: dict[str, TableModel]) -> None:
        for _ in range(PUBLISH_TRIES_MAX):
            replica = space._watchable()
            tables = [Rows(space._doc, key, given.model, given.index) for key, given in models.items()]
            for rows in tables:
                await space._indexed(rows)
            await replica.writer.gate.wait()
            if not replica.writer.gate.pending:
                indexes = [rows.index() for rows in tables]
                if not all(replica.indexes.share(index, self.unusable) for index in indexes):
                    break
                mirror = indexes[0].mirror
                if mirror.on_outdated is not None and all(key in mirror.published for key in models):
                    return
            await asyncio.sleep(PUBLISH_POLL_S)
        raise StorageFault("the node cannot share the tables with a class, as on a full disk: use `client.sql()`")


class ReportDeclared(ControlQuery, frozen=True, tag="declared-report"):
    """What merges have left in the declared tables of each space that the caller may read, as rows for ``doctor``."""

    async def answer(self, node: CoreNode) -> Any:
        guard = node._running("a read").guard
        findings = []
        for name in node.spaces():
            space = node._held(name)
            may_read = guard is None or guard.actor == node.id or guard.allows(guard.actor, space_need(name, "read"))
            if space is not None and may_read and has_declarations(space._doc):
                findings += [{"kind": "declared-table", "space": name, **finding} async for finding in _findings(space)]
        return findings


async def _findings(space: Space) -> AsyncGenerator[dict[str, Any]]:
    try:
        for finding in await space._indexes.sql.read(findings_in):
            yield finding
    except StorageFault as fault:
        yield {"finding": "failed", "table": "", "reason": str(fault)}
    doc = space._doc
    for table, text in read_catalog(doc).problems:
        yield {"finding": "skipped", "table": table, "reason": text}
    for key in dropped_tables(doc):
        if any(plain_record(doc, key, id) is not ABSENT for id in ids_in(doc, key)):
            yield {"finding": "dropped", "table": key}
