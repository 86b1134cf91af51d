"""Registers the keys of exclusive tasks with consensus, so that one key never gives two tasks.

Two creators of one id cannot both win a majority of the same keepers. So a registration only names the keepers on which
the id is created. It has no owner: if its submitter dies, the next one creates the task on the same keepers.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

import msgspec

from mesh.base.errors import MeshError
from mesh.consensus.base.backend import TIMEOUT_S, Backend, Compare, Delete, Entry, Put, Range, Transaction
from mesh.consensus.base.errors import OutcomeUnknown, needed_for, no_quorum
from mesh.core.extension import Context
from mesh.storage.records.log import is_majority
from mesh.storage.records.records import Found, Records
from mesh.storage.records.wire import Config

PREFIX = b"tasks/"
WHAT = "submitting an exclusive task with a key"
SETTLED_MS = 600_000  # no submitter still acts on a registration of this age: it tries for less than a minute
CHECKED = 2  # old registrations for each new one, so that at most about half of them are of forgotten tasks
OWED_MAX = 1000  # checks that wait; further ones are left out


class Registration(msgspec.Struct, frozen=True, array_like=True):
    """``at_ms``: when a submitter last began to create the task on these keepers, by the shared clock."""

    keepers: tuple[bytes, ...]
    at_ms: int


def may_be_hidden(keepers: tuple[bytes, ...], found: Found) -> bool:
    """Whether a record that was created on ``keepers`` may exist, although the search has not found it.

    It may have moved to any others. It is then on at least two, so one silent member cannot hide it.
    """
    answered = [each for each in keepers if each not in found.silent]
    return bool(found.likely) or len(found.silent) > 1 or not is_majority(Config(keepers), answered)


class KeyRegistry:
    """The registrations, from one node."""

    def __init__(
        self, context: Context, records: Records, backend: Backend, now_ms: Callable[[], Awaitable[int]]
    ) -> None:
        self._context, self._records, self._backend, self._now_ms = context, records, backend, now_ms
        self._owed, self._is_sweeping = 0, False
        self._prefix = PREFIX if context.namespace is None else f"tasks@{context.namespace}/".encode()

    async def register(self, id: str, found: Found) -> tuple[bytes, ...]:
        """The keepers on which to create ``id``, which the search ``found`` has not found. There are none if the caller
        has to search again. Raises ``NoQuorum``, ``ConsensusFull`` and ``KeepersUnreachable``."""
        with needed_for(WHAT):
            return await self._register(id, found)

    async def _register(self, id: str, found: Found) -> tuple[bytes, ...]:
        key, now_ms = self._prefix + id.encode(), await self._now_ms()
        entries = (await self._backend.read(Range.of_key(key), timeout=TIMEOUT_S)).entries
        keepers = self._records.place(id).keepers
        for each in entries:
            former = msgspec.msgpack.decode(each.value, type=Registration)
            if may_be_hidden(former.keepers, found):
                return ()
            if now_ms - former.at_ms < SETTLED_MS:
                keepers = former.keepers
        if self._records.members.missing(Config(keepers)):
            return ()
        unchanged = Compare(key, "modified", entries[0].modified if entries else 0)
        put = Put(key, msgspec.msgpack.encode(Registration(keepers, now_ms)))
        try:
            outcome = await self._backend.transact(Transaction((unchanged,), (put,)), timeout=TIMEOUT_S)
        except OutcomeUnknown as unsure:  # about the registration; there is certainly no task
            raise no_quorum(WHAT, unsure.missing, nodes=unsure.nodes) from None
        if outcome.succeeded and not entries:
            self._sweep_later(key)
        return keepers if outcome.succeeded else ()

    def _sweep_later(self, key: bytes) -> None:
        self._owed = min(self._owed + CHECKED, OWED_MAX)
        if not self._is_sweeping:
            self._is_sweeping = True
            self._context.spawn(self._sweep(key), "keys of exclusive tasks")

    async def _sweep(self, after: bytes) -> None:
        """Check the registrations that follow ``after``. Ids are hashes, so these are a random sample."""
        try:
            with suppress(MeshError):  # the next new registration tries again
                while self._owed:
                    keys, limit = Range(after + b"\0", Range.of_prefix(self._prefix).end), self._owed
                    page = await self._backend.read(keys, limit=limit, timeout=TIMEOUT_S)
                    self._owed -= limit if after == self._prefix else len(page.entries)
                    for each in page.entries:
                        await self._remove_if_forgotten(each)
                    after = page.entries[-1].key if page.has_more else self._prefix
        finally:
            self._is_sweeping = False

    async def _remove_if_forgotten(self, entry: Entry) -> None:
        registration = msgspec.msgpack.decode(entry.value, type=Registration)
        if await self._now_ms() - registration.at_ms < SETTLED_MS:
            return
        found = await self._records.find(entry.key.removeprefix(self._prefix).decode())
        if found.header is None and not may_be_hidden(registration.keepers, found):
            removal = Transaction((Compare(entry.key, "modified", entry.modified),), (Delete(entry.key),))
            await self._backend.transact(removal, timeout=TIMEOUT_S)
