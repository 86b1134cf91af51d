"""Keeps a client's access to the mirrors in its node's data directory, which it can read without asking the node."""

from __future__ import annotations

import asyncio
from collections.abc import Hashable
from itertools import count
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from gossamer.crdt.tables.searches import NotCurrent
from gossamer.mesh.control.caller_thread import current_call, to_loop
from gossamer.mesh.control.client.connection import Connection
from gossamer.mesh.control.link_session import LinkSession
from gossamer.mesh.control.requests.table_read_requests import ShareTable
from gossamer.mesh.control.requests.table_requests import Target
from gossamer.mesh.control.session import Lost

if TYPE_CHECKING:
    from gossamer.mesh.state.disk.mirror_reader import MirrorReader

READS_PER_TURN = 64  # of an async program, which would otherwise starve its other tasks while it polls a table
READS_AFTER_REFUSAL = 1000  # that the member answers, before the client asks for the file again


class Grant(NamedTuple):
    """Access to the mirror of a space. It ends with the ``session``, since the node may then have ended."""

    session: LinkSession
    reader: MirrorReader
    tables: set[Hashable]  # those for which the node has got the options


class DirectReads:
    """The grants of one client, by space. Any thread may use them."""

    def __init__(self) -> None:
        self._grants: dict[str, Grant] = {}
        self._refused: dict[str, int] = {}  # the number of reads that still go to the member
        self._reads = count(1)

    def grant(self, space: str) -> Grant:
        """Raises ``NotCurrent`` if there is none."""
        grant = self._grants.get(space)
        if grant is None or not (grant.session.is_open and grant.reader.is_open):
            raise NotCurrent
        return grant

    async def give_way(self) -> None:
        if self._grants and current_call() is None and next(self._reads) % READS_PER_TURN == 0:
            await asyncio.sleep(0)

    async def is_possible(self, connection: Connection, space: str) -> bool:
        """Whether ``share`` is worth a try."""
        if left := self._refused.get(space):
            self._refused[space] = left - 1
            return False
        return connection.directory_of(await connection.session()) is not None

    async def share(self, connection: Connection, target: Target, identity: Hashable) -> bool:
        """Ask the node to publish the present rows of a table. Returns whether it has."""
        from gossamer.mesh.state.disk.index_files import IndexFiles, inherited_identity
        from gossamer.mesh.state.disk.mirror_reader import MirrorReader

        await to_loop()  # a grant names the session, and only one thread replaces grants
        unusable = None
        for _ in range(2):
            session, answer = await _ask(connection, ShareTable(table=target, unusable=unusable))
            directory = None if session is None else connection.directory_of(session)
            if answer is False:
                break
            if session is None or directory is None or answer is True:
                return False
            stream, epoch = answer
            grant = self._grants.get(target.space)
            if grant is None or not (grant.session.is_open and grant.reader.is_open and grant.reader.epoch == epoch):
                files = IndexFiles(directory, stream)
                if (unusable := inherited_identity(files.mirror)) is not None:
                    continue
                try:
                    grant = self._replace(target.space, Grant(session, MirrorReader(files, epoch), set()))
                except OSError, ValueError:
                    break
            grant.tables.add(identity)
            return True
        self._refused[target.space] = READS_AFTER_REFUSAL
        return False

    def _replace(self, space: str, grant: Grant) -> Grant:
        former = self._grants.get(space)
        self._grants[space] = grant
        if former is not None:
            former.reader.close()
        return grant

    def close_ended(self) -> None:
        for grant in [*self._grants.values()]:
            if not grant.session.is_open:
                grant.reader.close()


async def _ask(connection: Connection, request: ShareTable) -> tuple[LinkSession | None, Any]:
    """Return the session that has answered, which is None if it was lost. The read itself then fails over."""
    try:
        async with connection.open(request) as channel:
            return cast("LinkSession", channel.session), await channel.answer()
    except Lost:
        return None, None
