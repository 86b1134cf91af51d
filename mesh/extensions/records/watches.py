"""Wakes readers when a record changes: those on this node directly, those on others by a ``Changed``.

A wake-up means only that the reader should read again. One that is lost costs time and nothing else, since all readers
are also woken every few seconds, and when members change.
"""

import asyncio

from gossamer.mesh.base.errors import Closed
from gossamer.mesh.extensions.records.client import Client
from gossamer.mesh.extensions.records.wire import Changed, Row, Watch
from gossamer.transport.bounded_dict import BoundedDict

WATCHED_MAX = 100_000  # records that other nodes watch here; past it the oldest watch is dropped


class Watches:
    """The readers that wait on this node or for its copies. A watch fires once, so a remote one needs no cancel."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._local: dict[str, dict[asyncio.Future[Row | None], Watch]] = {}
        self._remote: BoundedDict[str, dict[bytes, Watch]] = BoundedDict(WATCHED_MAX)

    def add(self, key: str, watch: Watch) -> asyncio.Future[Row | None]:
        """Return a future for the next change. It has the whole record, if that came along. Raises ``Closed``."""
        if self._client.is_closed:
            raise Closed("waiting for a task", "the node stopped")
        woken: asyncio.Future[Row | None] = asyncio.get_running_loop().create_future()
        self._local.setdefault(key, {})[woken] = watch
        return woken

    def remove(self, key: str, woken: asyncio.Future[Row | None]) -> None:
        waiting = self._local.get(key)
        if waiting is not None:
            waiting.pop(woken, None)
            if not waiting:
                del self._local[key]

    def add_remote(self, key: str, member: bytes, watch: Watch) -> None:
        """Send ``member`` a ``Changed`` at the next change that ``watch`` covers."""
        watching = self._remote.setdefault(key, {})
        # The readers on one member share a watch, so it has to cover what any of them waits for.
        watching[member] = max(watch, watching.get(member, watch))

    def __contains__(self, key: str) -> bool:
        return key in self._local or key in self._remote

    def fire(self, key: str, least: Watch, row: Row | None = None) -> None:
        """Report a change of this node's copy to all readers whose watch is ``least`` or higher."""
        self.wake(key, least, row)
        watching = self._remote.get(key)
        if watching is not None:
            due = [member for member, watch in watching.items() if watch >= least]
            for member in due:
                del watching[member]
                self._client.send(member, Changed(key, row))
            if not watching:
                del self._remote[key]

    def wake(self, key: str, least: Watch = Watch.NEVER, row: Row | None = None) -> None:
        """Wake the readers of one record on this node."""
        for woken, watch in self._local.get(key, {}).items():
            if watch >= least and not woken.done():
                woken.set_result(row)

    def wake_all(self) -> None:
        for key in self._local:
            self.wake(key)
