"""``Backend`` on the mesh's own voters."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import TYPE_CHECKING

from gossamer.mesh.extensions.consensus.base.backend import (
    PAGE_ENTRIES_MAX,
    Backend,
    Changes,
    Outcome,
    Page,
    Range,
    Transaction,
)
from gossamer.mesh.extensions.consensus.base.errors import Compacted
from gossamer.mesh.extensions.consensus.embedded.wire import (
    Grant,
    Read,
    Renew,
    Revoke,
    Transact,
    Watch,
    decode_result,
    encode,
)

if TYPE_CHECKING:
    from gossamer.mesh.extensions.consensus.group.group import Group

POLL_S = 2.0  # how long a watch waits at one voter before it asks again


class EmbeddedBackend(Backend):
    """Sends commands and queries to the ``KeyValueMachine`` of a group."""

    remembers_ids = True

    def __init__(self, group: Group) -> None:
        self._group = group

    async def read(
        self, keys: Range, *, limit: int = PAGE_ENTRIES_MAX, revision: int = 0, stale: bool = False, timeout: float
    ) -> Page:
        query = encode(Read(keys, limit, revision))
        raw = await self._group.peek(query, what="a read", timeout=timeout) if stale else None
        return decode_result(raw or await self._group.read(query, what="a read", timeout=timeout), Page)

    async def transact(self, transaction: Transaction, *, timeout: float) -> Outcome:
        transaction.check()
        raw = await self._group.propose(encode(Transact(transaction)), what="a write", timeout=timeout)
        return decode_result(raw, Outcome)

    async def watch(self, keys: Range, after: int, *, timeout: float) -> AsyncGenerator[Changes]:
        while True:
            try:
                changes = await self._poll(Watch(keys, after), timeout)
            except Compacted as error:
                if error.oldest > after:
                    raise
                # That voter has not reached ``after``. Only the leader knows whether it merely lags.
                raw = await self._group.read(encode(Read(keys, 1, 0)), what="a watch", timeout=timeout)
                if (revision := decode_result(raw, Page).revision) < after:
                    raise Compacted(after, revision) from None
                changes = await self._poll(Watch(keys, after, is_confirmed=True), timeout)
            after = changes.revision
            yield changes

    async def _poll(self, watch: Watch, timeout: float) -> Changes:
        raw = await self._group.peek(encode(watch), what="a watch", timeout=timeout, wait=min(POLL_S, timeout / 2))
        return Changes((), watch.after) if raw is None else decode_result(raw, Changes)

    async def grant(self, lease: int, ttl_s: float, *, timeout: float) -> None:
        await self._lease(Grant(lease, ttl_s), timeout)

    async def keep_alive(self, lease: int, *, key: bytes = b"", timeout: float) -> None:
        await self._lease(Renew(lease), timeout)

    async def revoke(self, lease: int, *, timeout: float) -> bool:
        return await self._lease(Revoke(lease), timeout)

    async def _lease(self, command: Grant | Renew | Revoke, timeout: float) -> bool:
        return decode_result(await self._group.propose(encode(command), what="a lease", timeout=timeout), bool)
