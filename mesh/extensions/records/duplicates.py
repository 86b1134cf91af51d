"""Detects a task that was created on both sides of a partition, by asking unreachable members when they return."""

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress

from gossamer.mesh.base.errors import Closed
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.records.client import Client
from gossamer.mesh.extensions.records.events import TaskDuplicated
from gossamer.mesh.extensions.records.log import members_with
from gossamer.mesh.extensions.records.wire import Code, Find, id_of
from gossamer.transport.upkeep import Upkeep

UNCHECKED_MAX = 10_000  # past it the oldest is not checked
AT_ONCE = 200  # records that are checked at the same time
AGAIN_S = 10.0

log = logging.getLogger("gossamer.records")


class DuplicateCheck:
    """Reports ``TaskDuplicated`` on the node that created the second record, unless that node has stopped since.

    The two records may have no keeper in common, so ``Reconciler`` alone would not notice them.
    """

    def __init__(self, context: Context, client: Client) -> None:
        self._context = context
        self._client = client
        self._unchecked: dict[str, set[bytes]] = {}  # by key, the members that have not answered yet
        self._is_running = False
        self._has_warned = False

    def check_later(self, key: str, silent: Collection[bytes]) -> None:
        """Ask these members when they return. The record under ``key`` was created without their answers."""
        self._unchecked[key] = set(silent)
        if len(self._unchecked) > UNCHECKED_MAX:
            oldest = next(iter(self._unchecked))
            del self._unchecked[oldest]
            if not self._has_warned:
                self._has_warned = True
                text = (
                    "over %d tasks were submitted while members were offline: duplicates of the oldest are not reported"
                )
                log.warning(text, UNCHECKED_MAX)
        if not self._is_running:
            self._is_running = True
            self._context.spawn(self._run(), "duplicates of tasks")

    async def _run(self) -> None:
        members = self._client.members
        with suppress(Closed):
            while self._unchecked:
                with Upkeep():
                    await members.changed(AGAIN_S)
                present = set(members.present())
                due = [(key, silent) for key, silent in self._unchecked.items() if not present.isdisjoint(silent)]
                for first in range(0, len(due), AT_ONCE):
                    batch = due[first : first + AT_ONCE]
                    await asyncio.gather(*(self._check(key, silent) for key, silent in batch))
        self._is_running = False
        self._has_warned = False

    async def _check(self, key: str, silent: set[bytes]) -> None:
        """Ask the members in ``silent``, and remove those that answer from it."""
        id = id_of(key)
        answers = await self._client.poll(sorted(silent), Find(id))
        silent.difference_update(members_with(Code.DONE, answers))
        # The first pages of a creation that was given up have no head, and are not a task.
        is_duplicated = any(copy.head and copy.key != key for answer in answers.values() for copy in answer.found)
        if is_duplicated:
            self._context.emit(TaskDuplicated(id))
        if is_duplicated or not silent:
            self._unchecked.pop(key, None)
