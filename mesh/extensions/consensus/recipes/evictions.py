"""Breaks locks by force, and notifies their holders before the next lease renewal would.

An eviction changes one key, and a recovery or a choice between groups ends the history. So one watch of that key serves
all holders of a node or client. It only makes them renew early; the renewal decides.
"""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import aclosing, suppress
from typing import Any

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.extensions.consensus.base.backend import TIMEOUT_S, Backend, Put, Range, Transaction
from gossamer.mesh.extensions.consensus.base.errors import Compacted, LeaseLost

KEY = b"evicted"
PAUSE_S = 0.5  # before the watch begins, so that a short hold costs none, and after it has failed


async def evict(backend: Backend, lease: int, broken_key: bytes = b"") -> None:
    """End the lease of another caller. ``KEY`` is deleted in the same revision. Raises ``NoQuorum``.

    ``broken_key``: that caller's key, unless its own task takes the hold over.
    """
    with suppress(LeaseLost):
        await backend.transact(Transaction((), (Put(KEY, b"", lease),)), timeout=TIMEOUT_S)
        if broken_key:
            await backend.break_lock(lease, broken_key, timeout=TIMEOUT_S)
        else:
            await backend.revoke(lease, timeout=TIMEOUT_S)


class EvictionWatch:
    """Watches for evictions on behalf of all local lock holders. It runs only while there are any."""

    def __init__(self, backend: Backend, spawn: Callable[[Coroutine[Any, Any, None], str], Any]) -> None:
        self._backend = backend
        self._spawn = spawn
        self._holders: dict[asyncio.Event, None] = {}

    def add(self, renew: asyncio.Event, token: int) -> None:
        """Set ``renew`` whenever the lease with this token may have ended."""
        if not self._holders:
            self._task = self._spawn(self._watch(token), "watch of evictions")
        self._holders[renew] = None

    def discard(self, renew: asyncio.Event) -> None:
        if renew in self._holders:
            del self._holders[renew]
            if not self._holders:
                self._task.cancel()

    async def _watch(self, after: int) -> None:
        while True:
            await asyncio.sleep(PAUSE_S)
            try:
                async with aclosing(self._backend.watch(Range.of_key(KEY), after, timeout=TIMEOUT_S)) as watch:
                    async for changes in watch:
                        after = changes.revision
                        if changes.events:
                            self._wake()
            except Compacted as error:
                after = error.oldest
                self._wake()
            except MeshError:
                continue  # the renewals fail too, and report it

    def _wake(self) -> None:
        for each in self._holders:
            each.set()
