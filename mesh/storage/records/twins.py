"""Finds out whether a member that was out of reach holds another record under an id that was created meanwhile."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress
from itertools import islice

from mesh.base.errors import Closed
from mesh.core.extension import Context
from mesh.storage.records.client import Client
from mesh.storage.records.events import TaskDuplicated
from mesh.storage.records.wire import Code, Find

UNCHECKED_MAX = 10_000  # past it the oldest is not checked
AT_ONCE = 200
AGAIN_S = 10.0

log = logging.getLogger("gossamer.records")


class Twins:
    """Reports ``TaskDuplicated`` on the node that created the second record, if that still runs."""

    def __init__(self, context: Context, client: Client) -> None:
        self._context, self._client = context, client
        self._unchecked: dict[str, set[bytes]] = {}  # by key: the members that were not asked
        self._is_running = self._has_warned = False

    def check_later(self, key: str, silent: Collection[bytes]) -> None:
        """The record under ``key`` was created without asking these members."""
        self._unchecked[key] = {*silent}
        if len(self._unchecked) > UNCHECKED_MAX:
            del self._unchecked[next(iter(self._unchecked))]
            if not self._has_warned:
                self._has_warned = True
                text = "over %d tasks were submitted while members were away: duplicates of the oldest are not reported"
                log.warning(text, UNCHECKED_MAX)
        if not self._is_running:
            self._is_running = True
            self._context.spawn(self._run(), "twins of tasks")

    async def _run(self) -> None:
        members = self._client.members
        with suppress(Closed):
            while self._unchecked:
                await members.changed(AGAIN_S)
                present = {*members.present()}
                due = (each for each in [*self._unchecked.items()] if not present.isdisjoint(each[1]))
                while some := [*islice(due, AT_ONCE)]:
                    await asyncio.gather(*(self._check(*each) for each in some))
        self._is_running = self._has_warned = False

    async def _check(self, key: str, silent: set[bytes]) -> None:
        id = key.partition("/")[0]
        answers = await self._client.poll(sorted(silent), Find(id))
        if any(each.head and each.key != key for answer in answers.values() for each in answer.found):
            self._context.emit(TaskDuplicated(id))
            silent.clear()
        silent -= {member for member, each in answers.items() if each.code is Code.DONE}
        if not silent:
            self._unchecked.pop(key, None)
