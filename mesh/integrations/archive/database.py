"""Reads and writes the external archive database. It retries writes during an outage, and skips rejected rows."""

from collections.abc import Sequence
from functools import partial

from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.connections.extension import AdaptersExtension
from gossamer.mesh.integrations.archive.drivers import Target
from gossamer.mesh.integrations.archive.errors import RowRefused
from gossamer.mesh.integrations.archive.interface import KINDS, Archive, ArchiveQuery, ArchiveRow
from gossamer.mesh.integrations.archive.losses import Losses

PUT_ROWS = 500  # rows in one call of the driver


class Database:
    """The external database. ``sent`` counts the rows stored; ``last_sent`` is the last task or call among them."""

    def __init__(self, context: Context, target: Target, losses: Losses) -> None:
        self.url, self._losses, self.sent = target.url, losses, 0
        self.last_sent: ArchiveRow | None = None
        self.supervisor = AdaptersExtension.of(context.node).supervise("archive", *target)

    async def put(self, rows: Sequence[ArchiveRow]) -> None:
        """Return when each row is stored or refused, however long that takes. Events precede their task, so a reader
        that finds a task finds its events."""
        for kind in reversed(KINDS):
            some = [each for each in rows if each.kind == kind]
            for first in range(0, len(some), PUT_ROWS):
                await self._put(some[first : first + PUT_ROWS])

    async def _put(self, rows: list[ArchiveRow]) -> None:
        if (refusal := await self.supervisor.retry(partial(_refusal, rows))) is None:
            self.sent += len(rows)
            if rows[-1].kind in ("task", "call"):
                self.last_sent = rows[-1]
        elif len(rows) == 1:
            [row] = rows
            what = f"the {row.kind} {row.id!r:.80} of {row.name!r:.80}"
            self._losses.add(1, f"{self.url} refused {what}: {self.url.hide(refusal)}")
        else:
            await self._put(rows[: len(rows) // 2])
            await self._put(rows[len(rows) // 2 :])

    async def find(self, query: ArchiveQuery) -> list[ArchiveRow]:
        """Query the database, without retries. Raises ``AdapterError``."""
        if self.supervisor.error is not None:  # the node keeps trying anyway, and a reader need not wait for that
            raise self.supervisor.error.with_traceback(None)
        async with self.supervisor.use() as driver:
            return await driver.find(query)


async def _refusal(rows: list[ArchiveRow], driver: Archive) -> str | None:
    try:
        await driver.put(rows)
    except RowRefused as refused:
        return refused.reason
    return None
