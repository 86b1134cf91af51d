"""The extension that gives a node's data to a member that backs up the mesh."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Any

from mesh.base.errors import BackupError, StorageFault
from mesh.base.loggers import escaping_logger
from mesh.core.extension import Context, Extension
from mesh.extensions.audit.extension import AuditExtension
from mesh.extensions.backup.rights import BACKUP_REQUEST
from mesh.messaging.content.received import Request
from mesh.transport.identity import NodeId

ABSENT_REQUEST = "mesh/backup/absent"
SCRATCH = "backup.tmp"  # in the data directory
TURN_S = 10.0  # enough for a backup that was just cancelled to clean up
SERVE_S = 86_400.0  # a reader that hangs does not keep the copy on this disk for longer

log = escaping_logger("gossamer.backup")


class BackupExtension(Extension):
    """The data includes the node's key and its private namespaces. So with invitations, the policy admits only the role
    admin, which may read all namespaces anyway."""

    control = ("mesh.extensions.backup.control",)

    def open(self, context: Context) -> None:
        super().open(context)
        self._turn = asyncio.Lock()  # one copy at a time bounds the use of the disk
        data = context.node._data
        self._directory = None if data is None or context.is_simulated else Path(data).absolute()
        if self._directory is not None:
            shutil.rmtree(self._directory / SCRATCH, ignore_errors=True)  # left by a crash
        context.serve(BACKUP_REQUEST, self._serve, timeout=SERVE_S)
        context.serve(ABSENT_REQUEST, self._serve_absent)

    @property
    def is_idle(self) -> bool:
        return True

    def absent_disks(self) -> dict[NodeId, str]:
        """The names of the members with a disk that this node has known, and that are neither online nor retired."""
        context = self.context
        recent = {id: context.name_of(id) for id in (*context.absences(), *context.stopped_disks())}
        return context.former_disks() | recent

    async def _serve_absent(self, request: Request[None]) -> dict[str, str]:
        return {str(id): name for id, name in self.absent_disks().items()}

    async def own_data(self, receiver: str) -> AsyncGenerator[Any, None]:
        """The name and size of each file, and then their blocks. Raises ``BackupError``, ``StorageFault``."""
        from mesh.extensions.backup.source import read_directory

        if self._directory is None:
            raise BackupError("it has no data directory on a real disk")
        turn = self._turn
        try:
            async with asyncio.timeout(TURN_S):
                await turn.acquire()
        except TimeoutError:
            raise BackupError("another backup of it is running, so wait for that") from None
        try:
            log.info("%s takes a backup of this node", receiver)
            audit = AuditExtension.of(self.context.node)
            audit.record("backup.taken", by=receiver)
            if audit.log is not None:
                await audit.log.flush()
            with suppress(StorageFault):  # a full disk must not prevent a backup of what it has
                await self.context.flush()
            async with aclosing(read_directory(self._directory, self._directory / SCRATCH)) as items:
                async for item in items:
                    yield item
        finally:
            turn.release()

    async def _serve(self, request: Request[None]) -> AsyncGenerator[Any, None]:
        """A text is the reason for a failure."""
        try:
            self._require_consent()
            receiver = request.caller.name if request.caller else self.context.name_of(request.sender)
            async with aclosing(self.own_data(receiver)) as items:
                async for item in items:
                    yield item
        except (BackupError, StorageFault) as failed:
            yield str(failed)

    def _require_consent(self) -> None:
        context = self.context
        if not context.config.serve_backups:
            raise BackupError("its setting serve_backups is off, so back it up on its own machine")
        if context.trust is None and context.node._secret is None and not context.node.is_loopback_only:
            raise BackupError("an open mesh admits anyone, so it keeps its key: back it up on its own machine")
