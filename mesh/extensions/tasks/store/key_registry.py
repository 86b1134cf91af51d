"""Registers the idempotency keys of exclusive tasks with consensus, so that one key never gives two tasks.

Two creators of one id cannot both win a majority of the same keepers. So a registration only names the keepers on which
the id is created. It has no owner: if its submitter dies, the next one creates the task on the same keepers.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress

import msgspec

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.consensus.base.backend import (
    TIMEOUT_S,
    Backend,
    Compare,
    Delete,
    Put,
    Range,
    StoredKey,
    Transaction,
)
from gossamer.mesh.extensions.consensus.base.errors import OutcomeUnknown, needed_for, no_quorum
from gossamer.mesh.extensions.records.log import is_majority
from gossamer.mesh.extensions.records.records import Records, RecordSearch
from gossamer.mesh.extensions.records.wire import Config

PREFIX = b"tasks/"
WHAT = "submitting an exclusive task with a key"
SETTLED_MS = 600_000  # no submitter still acts on a registration of this age: it tries for less than a minute
CHECKED = 2  # old registrations for each new one, so that at most about half of them are of forgotten tasks
CHECKS_DUE_MAX = 1000  # checks that wait; further ones are left out


class Registration(msgspec.Struct, frozen=True, array_like=True):
    """The keepers on which the task with one id is created."""

    keepers: tuple[bytes, ...]
    at_ms: int  # when a submitter last began to create the task on them, by the shared clock


def may_be_hidden(keepers: tuple[bytes, ...], found: RecordSearch) -> bool:
    """Whether a record that was created on ``keepers`` may exist, although the search has not found it.

    It may have moved to any others. It is then on at least two, so one silent member cannot hide it.
    """
    answered = [keeper for keeper in keepers if keeper not in found.silent]
    return bool(found.sole_holders) or len(found.silent) > 1 or not is_majority(Config(keepers), answered)


class KeyRegistry:
    """One node's access to the registrations."""

    def __init__(
        self, context: Context, records: Records, backend: Backend, now_ms: Callable[[], Awaitable[int]]
    ) -> None:
        self._context = context
        self._records = records
        self._backend = backend
        self._now_ms = now_ms
        self._checks_due = 0  # how many registrations the sweep has yet to check
        self._is_sweeping = False
        self._prefix = PREFIX if context.namespace is None else f"tasks@{context.namespace}/".encode()

    async def register(self, id: str, found: RecordSearch) -> tuple[bytes, ...]:
        """Return the keepers on which to create ``id``, which the search ``found`` has not found.

        There are none if the caller has to search again. Raises ``NoQuorum``, ``ConsensusFull`` and
        ``KeepersUnreachable``.
        """
        with needed_for(WHAT):
            return await self._register(id, found)

    async def _register(self, id: str, found: RecordSearch) -> tuple[bytes, ...]:
        key = self._prefix + id.encode()
        now_ms = await self._now_ms()
        page = await self._backend.read(Range.of_key(key), timeout=TIMEOUT_S)
        existing = page.entries[0] if page.entries else None
        keepers = self._records.place(id).keepers
        if existing is not None:
            former = msgspec.msgpack.decode(existing.value, type=Registration)
            if may_be_hidden(former.keepers, found):
                return ()
            # Its submitter may still be creating the task. On different keepers both would succeed.
            if now_ms - former.at_ms < SETTLED_MS:
                keepers = former.keepers
        # The creation would fail, and the registration would bind the key to these keepers for ``SETTLED_MS`` more.
        if self._records.members.missing(Config(keepers)):
            return ()
        # Two submitters may have read the same and chosen different keepers. Only one of them may continue.
        unchanged = Compare(key, "modified", 0 if existing is None else existing.modified)
        put = Put(key, msgspec.msgpack.encode(Registration(keepers, now_ms)))
        try:
            outcome = await self._backend.transact(Transaction((unchanged,), (put,)), timeout=TIMEOUT_S)
        except OutcomeUnknown as unsure:
            # Only the registration is in doubt. This call has certainly created no task.
            raise no_quorum(WHAT, unsure.missing, nodes=unsure.nodes) from None
        if not outcome.succeeded:
            return ()
        if existing is None:
            self._sweep_later(key)
        return keepers

    def _sweep_later(self, key: bytes) -> None:
        self._checks_due = min(self._checks_due + CHECKED, CHECKS_DUE_MAX)
        if not self._is_sweeping:
            self._is_sweeping = True
            self._context.spawn(self._sweep(key), "keys of exclusive tasks")

    async def _sweep(self, after: bytes) -> None:
        """Check the registrations that follow ``after``. Ids are hashes, so these are a random sample."""
        try:
            # After a failure, the next new registration starts the sweep again.
            with suppress(MeshError):
                while self._checks_due:
                    keys = Range(after + b"\0", Range.of_prefix(self._prefix).end)
                    limit = self._checks_due
                    page = await self._backend.read(keys, limit=limit, timeout=TIMEOUT_S)
                    # A read from the beginning counts in full. With no registration left, the loop would never end.
                    is_from_beginning = after == self._prefix
                    self._checks_due -= limit if is_from_beginning else len(page.entries)
                    for entry in page.entries:
                        await self._remove_if_forgotten(entry)
                    after = page.entries[-1].key if page.has_more else self._prefix
        finally:
            self._is_sweeping = False

    async def _remove_if_forgotten(self, entry: StoredKey) -> None:
        registration = msgspec.msgpack.decode(entry.value, type=Registration)
        # Its submitter may be about to create the task, which a search would not find yet.
        if await self._now_ms() - registration.at_ms < SETTLED_MS:
            return
        id = entry.key.removeprefix(self._prefix).decode()
        found = await self._records.find(id)
        if found.header is not None or may_be_hidden(registration.keepers, found):
            return
        # A submitter may have renewed the registration during the search.
        unchanged = Compare(entry.key, "modified", entry.modified)
        await self._backend.transact(Transaction((unchanged,), (Delete(entry.key),)), timeout=TIMEOUT_S)
