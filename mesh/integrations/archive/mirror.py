"""Mirrors a space to the database, one row per key. A deleted key leaves a tombstone, so no late write revives it.

Every node that mirrors the space writes each change that it sees, with a version from its clock. Whichever node's write
wins, its last one has the final value. That fails only if this node stops or is partitioned first. So whenever members
change, each node compares all rows with its space, and replaces those that differ with a higher version.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from gossamer.mesh.base.errors import AccessDenied, Closed, MeshError, SpaceDropped, SpaceNotReady
from gossamer.mesh.core.extension import Context
from gossamer.mesh.integrations.archive.database import PUT_ROWS, Database
from gossamer.mesh.integrations.archive.errors import RowRefused
from gossamer.mesh.integrations.archive.interface import Archive, ArchiveQuery, ArchiveRow, valid_time
from gossamer.mesh.integrations.archive.items import encode
from gossamer.mesh.integrations.archive.visibility import hidden_from
from gossamer.mesh.integrations.archive.wire import OPERATIONS
from gossamer.mesh.trust.policy import namespace_of_space
from gossamer.transport.identity import NodeId

if TYPE_CHECKING:
    from gossamer.mesh.state.space import Space

WRITE_EVERY_S = 0.5
COMPARE_EVERY_S = 600.0  # also without a change of members: the database may have been restored
ASK_S = 3.0
CATCH_UP_S = 60.0  # the longest wait for the changes that other members have

_ABSENT = object()

log = logging.getLogger("gossamer.archive")


def operations_of(context: Context, name: str) -> int:
    """How many operations this node has of a space."""
    return sum(context.node.space(name).clock.values()) if context.has_space(name) else 0


def may_know(context: Context, member: NodeId, name: str) -> bool:
    """Whether ``member`` may learn that a space exists. The name of a private one is private too."""
    return namespace_of_space(name) not in hidden_from(context, member)


class Mirror:
    """The mirror of the space ``name``, on one node."""

    def __init__(self, context: Context, database: Database, name: str) -> None:
        self._context, self._database, self._name = context, database, name
        self._space: Space | None = None
        self._has_had_changes = self._was_dropped = self._has_left_rows = False
        self._members = frozenset[tuple[NodeId, int]]()
        self._compare_at = 0.0
        self._version, self._lock = 0, asyncio.Lock()
        self._is_paused = False
        with suppress(AccessDenied):  # the first flush reports it
            self._follow_space()

    async def run(self) -> None:
        """Keep the mirror up to date until the node stops."""
        await self._context.wait_for("first member")
        while True:
            await self.flush()
            await asyncio.sleep(WRITE_EVERY_S)

    async def flush(self) -> None:
        """Return when the database has all changes so far, however long that takes, or the space cannot be read."""
        async with self._lock:
            try:
                await self._update()
            except (AccessDenied, Closed, SpaceDropped, SpaceNotReady) as cause:
                if not self._is_paused:
                    log.warning("the mirror of %r keeps its rows until it can read the space: %s", self._name, cause)
                self._is_paused = True
                self._space = None  # its watch may have ended
                self._compare_at = 0.0
            else:
                self._is_paused = False

    async def _update(self) -> None:
        context = self._context
        members = frozenset((peer.id, peer.incarnation) for peer in context.peers.values() if peer.is_present)
        is_due = context.clock() >= self._compare_at or (self._has_left_rows and not self._may_be_behind())
        if self._follow_space() or members != self._members or is_due:
            await self._catch_up()
            self._follow_space()
            if self._space is not None and context.is_partial(self._name):
                await self._space.ready()  # a copy that is still empty would mark all rows as deleted
            await self._compare()
            self._members = members
            self._compare_at = context.clock() + COMPARE_EVERY_S
        elif self._space is not None:
            await self._write({change.key: None for change in self._changes.take_all()})

    def _follow_space(self) -> bool:
        """Whether the space has been created or dropped. A partial one is opened, also after the program closed it."""
        exists = self._context.has_space(self._name) or self._context.is_partial(self._name)
        space = self._context.node.space(self._name) if exists else None
        if space is self._space:
            return False
        self._was_dropped |= self._space is not None
        self._space = space
        if space is not None:
            self._changes = space.watch()
        return True

    async def _catch_up(self) -> None:
        """Wait for the other members' changes, since a stale replica would overwrite rows with older values."""
        context = self._context

        async def ask(member: NodeId) -> int:
            with suppress(MeshError):
                return int(await context.request(member, OPERATIONS, self._name, timeout=ASK_S))
            return 0

        others = [id for id, each in context.peers.items() if each.is_present and id != context.id]
        others = [member for member in others if may_know(context, member, self._name)]
        most, deadline = max(await asyncio.gather(*map(ask, others)), default=0), context.clock() + CATCH_UP_S
        while operations_of(context, self._name) < most and context.clock() < deadline:
            await asyncio.sleep(WRITE_EVERY_S)
            self._follow_space()  # a partial space that this node learns of now arrives only if it is opened

    def _may_be_behind(self) -> bool:
        """Whether this node has restarted without the other members with a disk, which may have written meanwhile."""
        context = self._context
        has_met_one = any(each.has_disk and id != context.id for id, each in context.peers.items())
        return not (has_met_one or self._was_dropped) and bool(context.members.unheard())

    async def _compare(self) -> None:
        changed = set() if self._space is None else {each.key for each in self._changes.take_all()}
        may_be_behind, self._has_left_rows = self._may_be_behind(), False
        if not self._has_had_changes and not operations_of(self._context, self._name):
            return  # a new node that has found no member must not empty the mirror
        self._has_had_changes = True
        wrong = dict.fromkeys(() if self._space is None else self._space.live_keys())
        query = ArchiveQuery("key", name=self._name, limit=PUT_ROWS)
        while rows := await self._database.supervisor.retry(partial(_find, query)):
            for row in rows:
                self._version = max(self._version, row.version)
                if _is_same(row, self._row(row.id, row.version, row.at_ms)):
                    wrong.pop(row.id, None)
                elif may_be_behind and row.id not in changed:
                    wrong.pop(row.id, None)
                    self._has_left_rows = True
                else:
                    wrong[row.id] = None
            query = ArchiveQuery("key", name=self._name, before=rows[-1].position, limit=PUT_ROWS)
        if self._has_left_rows:
            log.warning(
                "the mirror of %r has rows that may be newer than this node's values. They stay until another member "
                "with a data directory is back; retire the members that will not return",
                self._name,
            )
        await self._write(wrong)

    async def _write(self, keys: Iterable[str]) -> None:
        left = [*keys]
        self._has_had_changes |= bool(left)
        for first in range(0, len(left), PUT_ROWS):
            now_ms = valid_time(self._context.now_ms())
            self._version = max(self._version + 1, now_ms)
            await self._database.put([self._row(key, self._version, now_ms) for key in left[first : first + PUT_ROWS]])

    def _row(self, key: str, version: int, at_ms: int) -> ArchiveRow:
        value = _ABSENT if self._space is None else self._space.get(key, _ABSENT)
        row_id = hashlib.blake2b(encode((self._name, key)), digest_size=16).hexdigest()
        state, value = ("deleted", None) if value is _ABSENT else ("present", value)
        return ArchiveRow("key", row_id, version, at_ms, key, self._name, state, value)


async def _find(query: ArchiveQuery, driver: Archive) -> list[ArchiveRow]:
    return await driver.find(query)


def _is_same(one: ArchiveRow, other: ArchiveRow) -> bool:
    """Unlike ``==``, this distinguishes 1, 1.0 and True."""
    with suppress(RowRefused):
        return one.pack() == other.pack()
    return False
