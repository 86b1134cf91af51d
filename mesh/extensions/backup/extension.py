"""The extension that gives a node's data to a member that backs up the mesh."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Any

import msgspec

from gossamer.mesh.base.errors import BackupError, StorageFault
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.core.scrub import ScrubExtension
from gossamer.mesh.extensions.audit.extension import AuditExtension
from gossamer.mesh.extensions.backup.departures import Departures
from gossamer.mesh.extensions.backup.key_copies import KeyCopies, KeyCopy
from gossamer.mesh.extensions.backup.positions import Position, look_up
from gossamer.mesh.extensions.backup.rights import BACKUP_REQUEST, LOGS_REQUEST, LOOK_UP_REQUEST
from gossamer.mesh.messaging.content.received import Request

ABSENT_REQUEST = "mesh/backup/absent"
REPORT_REQUEST = "mesh/backup/report"
LOGS_PER_ITEM = 256  # keeps each item of the response far below the limit of a message
TURN_S = 10.0  # enough for a backup that was just cancelled to clean up
SERVE_S = 86_400.0  # a reader that hangs does not keep the copy on this disk for longer

log = escaping_logger("gossamer.backup")


class Report(msgspec.Struct, frozen=True):
    """The metadata that a member contributes to a backup.

    ``departures``: by id, whether a backup may omit that absent member. ``damaged_records``: their number in its latest
    copy. ``positions``: by id, the data that the backup must have in order to omit that member.
    """

    departures: dict[str, bool] = {}
    key_copies: list[KeyCopy] = []
    damaged_records: int = 0
    positions: dict[str, tuple[Position, ...]] = {}
    lineage: str = ""  # of that copy


class BackupExtension(Extension):
    """Serves this node's data directory to backups.

    The data includes the node's key and its private namespaces. So with invitations, the policy admits only the role
    admin, which may read all namespaces anyway.
    """

    control = ("gossamer.mesh.extensions.backup.control",)

    def open(self, context: Context) -> None:
        super().open(context)
        self._lock = asyncio.Lock()  # one copy at a time bounds the use of the disk
        data = context.node._data
        self._directory = None if data is None or context.is_simulated else Path(data).absolute()
        self._departures: Departures | None = None
        self._key_copies: KeyCopies | None = None
        self._damaged_records = 0
        self._lineage = ""
        self._has_handed_over = False
        if self._directory is not None:
            context.disk.remove_stale_copies()
            self._departures = Departures(context)
            self._key_copies = KeyCopies(context)
        context.serve(BACKUP_REQUEST, self._serve, timeout=SERVE_S)
        context.serve(ABSENT_REQUEST, self._serve_absent)
        context.serve(REPORT_REQUEST, self._serve_report)
        context.serve(LOOK_UP_REQUEST, self._serve_look_up)
        context.serve(LOGS_REQUEST, self._serve_logs)

    @property
    def is_idle(self) -> bool:
        return self._directory is None

    async def hand_over(self, deadline: float) -> None:
        if self._departures is not None:
            await self._departures.prepare()
        self._has_handed_over = True

    def close(self) -> None:
        # Only now have all extensions reported what they leave behind.
        if self._has_handed_over and self._departures is not None:
            self._departures.announce()
        super().close()

    def report(self) -> Report:
        verdicts = {} if self._departures is None else self._departures.verdicts()
        key_copies = [] if self._key_copies is None else self._key_copies.all()
        positions = {} if self._departures is None else self._departures.positions()
        departures = {str(id): verdict for id, verdict in verdicts.items()}
        return Report(departures, key_copies, self._damaged_records, positions, self._lineage)

    async def _serve_report(self, request: Request[None]) -> Any:
        return msgspec.to_builtins(self.report())

    async def _serve_look_up(self, request: Request[list[int]]) -> list[list[int]]:
        return [[key, seq] for key, seq in await look_up(self.context, request.body)]

    async def _serve_logs(self, request: Request[None]) -> AsyncGenerator[Any]:
        logs = [list(row) for row in self.context.disk.log_ranges()]
        for start in range(0, len(logs), LOGS_PER_ITEM):
            yield logs[start : start + LOGS_PER_ITEM]

    async def _serve_absent(self, request: Request[None]) -> dict[str, str]:
        return {str(id): name for id, name in self.context.members.absent_disks().items()}

    async def own_data(self, receiver: str) -> AsyncGenerator[Any]:
        """The name and size of each file, and then their blocks. Raises ``BackupError``, ``StorageFault``."""
        from gossamer.mesh.extensions.backup.source import read_directory

        if self._directory is None:
            raise BackupError("the node has no data directory on a real disk")
        lock = self._lock
        try:
            async with asyncio.timeout(TURN_S):
                await lock.acquire()
        except TimeoutError:
            raise BackupError("another backup of the node is running, so wait until that has finished") from None
        try:
            log.info("%s takes a backup of this node", receiver)
            audit = AuditExtension.of(self.context.node)
            audit.record("backup.taken", by=receiver)
            if audit.log is not None:
                await audit.log.flush()
            ScrubExtension.of(self.context.node).lost()  # brings the stored list up to date
            with suppress(StorageFault):  # a full disk must not prevent a backup of what it has
                await self.context.disk.flush()
            items = read_directory(self.context.disk.directory() or self._directory, self._on_checked)
            async with aclosing(items):
                async for item in items:
                    yield item
        finally:
            lock.release()

    def _on_checked(self, damaged_records: int, lineage: str) -> None:
        self._damaged_records = damaged_records
        self._lineage = lineage

    async def _serve(self, request: Request[None]) -> AsyncGenerator[Any]:
        """Stream this node's data to another member. A string item is an error message."""
        try:
            self._require_consent()
            receiver = request.caller.name if request.caller else self.context.members.name_of(request.sender)
            if self._key_copies is not None:
                self._key_copies.record(request.sender)
            async with aclosing(self.own_data(receiver)) as items:
                async for item in items:
                    yield item
        except (BackupError, StorageFault) as failed:
            yield str(failed)

    def _require_consent(self) -> None:
        context = self.context
        if not context.config.serve_backups:
            raise BackupError("the member's setting serve_backups is off, so back it up on its own machine")
        if context.rights.trust is None and context.node._secret is None and not context.node.is_loopback_only:
            raise BackupError("an open mesh admits anyone, so no key is sent: back up the node on its own machine")
