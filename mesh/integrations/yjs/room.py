"""A room that is loaded on this node: its document, its clients, and the edits that are not on disk yet."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from pycrdt import Doc

from gossamer.crdt.core.root_errors import MeshError
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.integrations.yjs import wire
from gossamer.mesh.integrations.yjs.connection import Connection
from gossamer.mesh.integrations.yjs.document import EMPTY, Document, has_insertions, merge
from gossamer.mesh.integrations.yjs.outline import Outline
from gossamer.mesh.integrations.yjs.presence import Presence
from gossamer.mesh.integrations.yjs.program_copy import ProgramCopy
from gossamer.mesh.integrations.yjs.update_log import CHUNK_BYTES, UpdateLog
from gossamer.mesh.integrations.yjs.wire import Awareness, CloseCode, InvalidMessage, Kind
from gossamer.mesh.state.space import Space
from gossamer.transport.tasks import start_later

log = escaping_logger("gossamer.yjs")

AUTHORS = "authors/"  # the prefix of a key in the space
UNSAVED_EDITS_MAX = 10_000  # edits of the program while writes fail; further ones raise that failure
RETRY_S = 1.0  # between attempts to save after a failure


class Room:
    """A loaded room. ``publish`` sends a presence message, about one client or all, to this room on other nodes.

    y-websocket has no acknowledgement, so an open socket is a client's only sign that its edits are saved. When a write
    fails, ``failure`` is set and the clients are closed. The edits are kept and written again, so that the document of
    the Python program stays valid.
    """

    def __init__(
        self,
        name: str,
        space: Space,
        bytes_max: int,
        publish: Callable[[int | None, bytes], None],
        may_write: Callable[[], bool],
    ) -> None:
        self.name = name
        self.connections: list[Connection] = []
        self.open_count = 0  # calls of `Rooms.open` without a `release`
        self.failure: MeshError | None = None
        self._space = space
        self._bytes_max = bytes_max
        self._publish = publish
        self._may_write = may_write
        self._log = UpdateLog(space, name)
        self._presence = Presence()
        self._unsaved: list[tuple[bytes, dict[str, str]]] = []  # updates, each with its new authors
        self._saver: asyncio.Task[None] | None = None
        self._copy: ProgramCopy | None = None
        self._document = Document()
        self.pull()
        if self._document.has_pending_insertions:
            log.warning(
                "room %r hides edits that build on missing ones. If a restore or a revocation has removed those, "
                "connect a client that still has them",
                name,
            )
        publish(None, Kind.QUERY_AWARENESS.value)  # topics keep nothing for a late subscriber

    @property
    def is_idle(self) -> bool:
        return not (self.connections or self.open_count or self._unsaved)

    @property
    def is_empty(self) -> bool:
        return not (self._log.size or self._unsaved)

    def open(self, guard: Callable[[], None]) -> Doc[Any]:
        """Return the document for the program. ``guard`` refuses an edit by raising."""

        def check() -> None:
            guard()
            if self.failure is not None and len(self._unsaved) >= UNSAVED_EDITS_MAX:
                raise self.failure

        if self._copy is None or self._copy.end is not None:
            self._copy = ProgramCopy(self._document, self._on_edit, self._reload, check)
        self.open_count += 1
        return self._copy.document.doc

    def fill(self, update: bytes) -> None:
        """Add an edit of the room itself, such as the initial content."""
        if update != EMPTY and self._document.apply(update):
            if self._may_write():
                self._store(update, {})
            self._share(update)

    def close(self, cause: MeshError) -> None:
        """Close the clients. If the program has the document open, its further edits raise ``cause``."""
        self._close_connections(CloseCode.GOING_AWAY, str(cause))
        if self._saver is not None:
            self._saver.cancel()
        if self.failure is not None:
            log.error("room %r is closed with edits that are not saved: %s", self.name, self.failure)
        self._document.close()
        if self._copy is not None:
            self._copy.end = cause
            if not self.open_count:
                self._copy.document.close()

    # Clients

    def join(self, connection: Connection) -> None:
        self.connections.append(connection)
        connection.send(wire.encode(Kind.SYNC_STEP_1, self._document.doc.get_state()))
        if present := self._presence.present():
            connection.send(wire.encode_awareness(present))

    def leave(self, connection: Connection) -> None:
        self.connections.remove(connection)
        for entry in self._presence.owned_by(connection):
            self._on_awareness(Awareness(entry.client, entry.clock, wire.NULL), connection)

    def on_client_message(self, connection: Connection, message: bytes) -> None:
        try:
            kind, payload = wire.decode(message)
            match kind:
                case Kind.SYNC_STEP_1:
                    connection.send(wire.encode(Kind.SYNC_STEP_2, self._document.update_since(payload)))
                case Kind.SYNC_STEP_2 | Kind.UPDATE if not connection.permit.read_only:
                    self._on_update(payload, connection)
                case Kind.UPDATE:
                    connection.send(wire.encode(Kind.PERMISSION_DENIED, b"read-only: your edit was not saved"))
                case Kind.AWARENESS:
                    for entry in wire.decode_awareness(payload):
                        if connection.client is None:
                            connection.client = entry.client
                        self._on_awareness(entry, connection)
                case Kind.QUERY_AWARENESS:
                    connection.send(wire.encode_awareness(self._presence.present()))
        except InvalidMessage as error:
            connection.close(CloseCode.INVALID, str(error))

    def _on_update(self, update: bytes, connection: Connection) -> None:
        too_large = f"the edit was not saved: a room can have at most {self._bytes_max} bytes"
        # Parsing takes most of a second for each MiB of small values. This size cannot be what the room has already.
        if len(update) > max(self._bytes_max, self._log.size) and has_insertions(update):
            connection.close(CloseCode.TOO_LARGE, too_large)
            return
        Outline(update)  # refuses what pycrdt would accept and damage
        update = self._document.unknown_part(update)
        if not self._fits(update):
            connection.close(CloseCode.TOO_LARGE, too_large)
            return
        self.fill(self._document.deletion_before(update))
        known_clients = self._document.clocks()
        try:
            is_new = self._document.apply(update)
        except InvalidMessage:
            self._reload()
            raise
        if not is_new:
            return  # a client sends all deletions that it knows whenever it connects
        # A client that comes from another node may also bring the edits of others.
        new_clients = self._document.clocks().keys() - known_clients.keys()
        user = connection.permit.user
        authors = {str(client): user for client in new_clients if user and connection.client in (client, None)}
        self._store(update, authors)
        self._share(update, but=connection)

    def _fits(self, update: bytes) -> bool:
        if self._log.size + len(update) <= self._bytes_max:
            return True
        # Deleting must be possible in a full room, also in one that grew on both sides of a partition.
        bytes_max = self._bytes_max if has_insertions(update) else 4 * self._bytes_max
        return len(self._document.update_since()) + len(update) <= bytes_max

    def _share(self, update: bytes, but: Connection | None = None) -> None:
        self._broadcast(wire.encode(Kind.UPDATE, update), but)
        if self._copy is not None and self._copy.end is None:
            self._copy.document.apply(update)

    def _broadcast(self, message: bytes, but: Connection | None = None) -> None:
        for connection in self.connections:
            if connection is not but:
                connection.send(message)

    def _close_connections(self, code: CloseCode, reason: str) -> None:
        for connection in self.connections:
            connection.close(code, reason)

    # Presence

    def on_node_message(self, message: bytes) -> None:
        """Handle what another node has published. Raises ``InvalidMessage``."""
        kind, payload = wire.decode(message)
        if kind is Kind.AWARENESS:
            for entry in wire.decode_awareness(payload):
                self._on_awareness(entry, None)
        elif kind is Kind.QUERY_AWARENESS:
            for connection in self.connections:
                for entry in self._presence.owned_by(connection):
                    self._publish(entry.client, wire.encode_awareness([entry]))

    def _on_awareness(self, entry: Awareness, sender: Connection | None) -> None:
        if self._presence.update(entry, sender, asyncio.get_running_loop().time()):
            message = wire.encode_awareness([entry])
            self._broadcast(message)
            if sender is not None:
                self._publish(entry.client, message)
        elif sender is not None and entry.state != wire.NULL and (removal := self._presence.removal_of(entry.client)):
            # It has reconnected with its old clock, which others ignore. Its own removal makes it raise the clock.
            sender.send(wire.encode_awareness([removal]))

    def on_tick(self) -> None:
        self._presence.expire(asyncio.get_running_loop().time())
        self._broadcast(wire.encode_awareness([]))  # y-websocket reconnects after 30 s without a message

    # Storage

    def pull(self) -> None:
        """Apply the updates that are new in the space, and send them to the clients."""
        if self._may_write():
            self._store_lost()
        elif self._log.take_lost():
            self._document.clear()
            self._log.rewind()
        stored = self._log.read_new()
        try:
            self._apply_stored(merge(*stored.values()))
        except InvalidMessage:
            for id, update in stored.items():
                try:
                    self._apply_stored(update)
                except InvalidMessage as error:
                    self._log.ignore(id)
                    log.warning("room %r skips the stored update %r: %s", self.name, id, error)

    def _apply_stored(self, update: bytes) -> None:
        update = self._document.unknown_part(update)
        self.fill(self._document.deletion_before(update))
        if update != EMPTY and self._document.apply(update):
            self._share(update)

    def _reload(self) -> None:
        """Remove from the document what pycrdt has kept of an invalid update."""
        self._store_lost()
        self._document.clear()
        self._log.rewind()
        self.pull()
        self._document.apply(merge(*(update for update, _ in self._unsaved)))

    def _on_edit(self, update: bytes) -> None:
        self._store(update, {})
        self._broadcast(wire.encode(Kind.UPDATE, update))

    def _store_lost(self) -> None:
        """Store again what a restore or a revocation has removed. Clients keep it, and their next edits need it."""
        lost = self._log.take_lost()
        if not lost:
            return
        unsaved = {update for update, _ in self._unsaved}
        if not unsaved.issuperset(lost):
            log.warning("room %r is in use, so it keeps edits that a restore or a revocation has removed", self.name)
        for update in lost:
            if self.failure is None or update not in unsaved:
                self._append(update, {})

    def _store(self, update: bytes, authors: dict[str, str]) -> None:
        with suppress(MeshError):  # the write reports it
            self._store_lost()
        self._append(update, authors)

    def _append(self, update: bytes, authors: dict[str, str]) -> None:
        self._unsaved.append((update, authors))
        if self.failure is None:
            try:
                self._write(update, authors)
            except MeshError as error:
                self._fail(error)
        if self._saver is None or self._saver.done():
            self._saver = start_later(self._save(), "yjs save")

    def _write(self, update: bytes, authors: dict[str, str]) -> None:
        if authors:
            self._space.map(AUTHORS + self.name).update(authors)
        self._log.append(update)

    def _fail(self, error: MeshError) -> None:
        if self.failure is None:
            log.warning("room %r refuses clients until its edits are saved: %s", self.name, error)
        self.failure = error
        self._close_connections(CloseCode.TRY_AGAIN, str(error))

    async def _save(self) -> None:
        """Wait until all edits are on disk. A space takes back what it could not commit, so that is written again."""
        while self._unsaved:
            try:
                if self.failure is None:
                    count = len(self._unsaved)
                    await self._space.flush()
                    del self._unsaved[:count]
                else:
                    await self._write_again()
            except MeshError as error:
                self._fail(error)
                await asyncio.sleep(RETRY_S)
            else:
                self._compact()

    async def _write_again(self) -> None:
        """Write the oldest edits that are not saved. All of them together could exceed the backlog of the space."""
        count = 0
        written_bytes = 0
        for update, authors in self._unsaved:
            self._write(update, authors)
            count += 1
            written_bytes += len(update)
            if written_bytes > CHUNK_BYTES:
                break
        if count == len(self._unsaved):
            self.failure = None  # further edits are written at once again, or a busy program would never catch up
        await self._space.flush()
        del self._unsaved[:count]

    def _compact(self) -> None:
        """Compact the update log. Only a node that has written does so, or each compaction would cause the next."""
        with suppress(MeshError):  # nothing is lost, and the next edit reports the cause
            self._log.sweep()
            if self._log.needs_compaction:
                self.pull()
                self._log.compact(len(self._document.update_since()))
