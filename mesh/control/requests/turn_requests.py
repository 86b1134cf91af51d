"""The control requests with which a client begins and commits a transaction. ``turns`` has the design."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any, TypeAlias

import msgspec
from msgspec.structs import replace

from gossamer.crdt import Document
from gossamer.crdt.core.hlc import LOGICAL_BITS
from gossamer.crdt.core.root_errors import TryAgain
from gossamer.crdt.core.value import Value, canonical
from gossamer.crdt.tables.api.rows import Rows
from gossamer.crdt.tables.flat import plain_record
from gossamer.crdt.tables.listing import pack_record
from gossamer.crdt.tables.reading import ABSENT
from gossamer.mesh.base.errors import SpaceReadOnly
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.control.requests.state_requests import Key
from gossamer.mesh.control.requests.table_requests import (
    BatchWrite,
    Count,
    EditDetails,
    Plain,
    RecordWrite,
    WriteBatch,
    has_space,
    opened,
)
from gossamer.mesh.control.server.attach import clients_of
from gossamer.mesh.core.control_request import ControlRequest, ControlStream, Name, Seconds
from gossamer.mesh.trust.policy import Need, space_need
from gossamer.transport.base import MILLISECOND

if TYPE_CHECKING:
    from gossamer.mesh.core.node import CoreNode
    from gossamer.mesh.state.space import Space

LEASE_S = 30.0  # a client on another machine may hang, and cannot be ended from here
LEASE_PRECISION_S = 0.1
DIGEST_BYTES = 16
TURN_LOST = (
    f"the transaction has lost its turn, because its member failed or its block has paused for {LEASE_S:g} s. "
    "Nothing was written: run the block again"
)

Digests: TypeAlias = dict[Key, dict[str, bytes]]  # of records, by the key of their table and by id


class Turn(msgspec.Struct, frozen=True, array_like=True):
    """A turn that has begun. ``token`` is its number or its lease.

    ``actor`` and ``seq`` name the member's latest write at that time. ``stamp`` is the time for new ids. In a turn
    that ``is_continued``, the client knows none of the three.
    """

    token: int | bytes
    member: str
    actor: str
    seq: Count
    stamp: Count
    is_continued: bool = False


class _TurnRequest(ControlRequest, frozen=True, kw_only=True):
    """``after`` is that of a ``Target``."""

    for_clients = True
    repeatable = True

    space: Name
    after: tuple[str, int] | None = None

    async def need(self, node: CoreNode) -> Need:
        return space_need(self.space, "write")

    async def _begun(self, node: CoreNode, token: int | bytes) -> list[Any]:
        """Return the ``Turn``, once the writes of all earlier ones are either on disk or undone."""
        if self.after is None and not await has_space(node, self.space):  # a misspelt name must not begin to exist
            now_ms = clients_of(node).context._env.now() // MILLISECOND
            return [token, node.name, "", 0, max(now_ms, 0) << LOGICAL_BITS]
        async with opened(node, self.space, self.after) as space:
            writer = space._replica.writer
            with suppress(SpaceReadOnly):  # its own commit reports that, unless it frees the disk
                writer.check_home()
                if not writer.is_flushed:  # even an empty flush waits for the disk's thread
                    await space.flush()
            await writer.gate.wait()
            space._indexes.publish()
            doc = space._doc
            clients_of(node).turns.of(self.space).latest_write = (doc.actor, doc._count(doc.actor))
            return [token, space._name_of(doc.actor), doc.actor, doc._count(doc.actor), doc.hlc.tick()]


class BeginTurn(_TurnRequest, frozen=True, tag="turn-begin"):
    """The caller has locked the turn's file. The answer is a ``Turn``, or the number that ``number`` has to exceed."""

    number: Count

    async def answer(self, node: CoreNode) -> Any:
        node._protect(self.space)
        higher = clients_of(node).turns.of(self.space).begin(self.number)
        return await self._begun(node, self.number) if higher is None else higher


class GetStamp(_TurnRequest, frozen=True, tag="turn-stamp"):
    """The time for the new ids of a turn that was continued."""

    async def answer(self, node: CoreNode) -> int:
        async with opened(node, self.space, self.after) as space:
            return space._doc.hlc.tick()


class HoldTurn(_TurnRequest, ControlStream, frozen=True, tag="turn-hold"):
    """A stream with one ``Turn``, which the member holds until the stream ends."""

    wait_s: Seconds

    async def items_in_session(self, node: CoreNode, since_upload_s: Callable[[], float]) -> AsyncGenerator[Any]:
        node._protect(self.space)
        if self.after is not None or await has_space(node, self.space):
            async with opened(node, self.space, self.after):
                pass  # this may wait for other members, which must not keep other clients waiting
        turn = clients_of(node).turns.of(self.space)
        async with turn.leased(self.wait_s) as lease:
            yield await self._begun(node, lease)
            left_s = LEASE_S
            while left_s > LEASE_PRECISION_S:
                is_renewed = await wait_for_event(turn.renewed, left_s)
                turn.renewed.clear()
                # No renewal can overtake a large commit, so each part that arrives counts as one.
                left_s = LEASE_S if is_renewed else LEASE_S - since_upload_s()


class RenewTurn(_TurnRequest, frozen=True, tag="turn-renew"):
    """The holder of ``lease`` is still at work, and keeps it for ``LEASE_S`` from now."""

    lease: bytes

    async def answer(self, node: CoreNode) -> None:
        turn = clients_of(node).turns.of(self.space)
        if turn.admits(self.lease):
            turn.renewed.set()


class BatchEdit(RecordWrite, frozen=True, tag="edit"):
    base: Plain
    record: Plain
    edit: EditDetails

    def apply(self, rows: Rows) -> None:
        self.edit.apply(rows, self.id, self.base, self.record)

    def in_rehearsal(self) -> BatchEdit:
        """Return it for a copy of the record. The items there have other names, so it finds them by their values."""
        return replace(self, edit=replace(self.edit, item_names=[]))


class BatchRevert(RecordWrite, frozen=True, tag="revert"):
    before: Plain | None
    after: Plain | None

    def apply(self, rows: Rows) -> None:
        rows.revert(self.id, self.before, self.after)


BlockWrite: TypeAlias = BatchWrite | BatchEdit | BatchRevert


class CommitTurn(WriteBatch, frozen=True, tag="turn-commit"):
    """The writes of a transaction. Raises ``TryAgain``, and writes nothing, if they may rest on outdated reads.

    ``reads`` has the records that it has read by id, or is None if those were too many. ``stamp`` is that of its latest
    new id.
    """

    writes: list[BlockWrite]  # type: ignore[assignment]
    turn: Turn
    reads: Digests | None
    stamp: Count

    @asynccontextmanager
    async def in_turn(self, node: CoreNode, space: Space) -> AsyncIterator[None]:
        turn = clients_of(node).turns.of(self.table.space)
        if not turn.admits(self.turn.token):
            raise TryAgain(TURN_LOST)
        doc = space._doc
        latest = turn.latest_write if self.turn.is_continued else (self.turn.actor, self.turn.seq)
        if (latest is None or _has_written(doc, *latest)) and (changed := self._changed_read(doc)):
            raise TryAgain(
                f"the program of the node {self.turn.member} has written during this transaction, and {changed} has "
                "changed since it was read. Nothing was written: run the block again"
            )
        doc.hlc.observe(self.stamp)  # so that later ids sort after those of the block
        yield
        turn.latest_write = (doc.actor, doc._count(doc.actor))

    def is_read_next(self, space: Space) -> bool:
        """The next holder may continue the turn, and then does not ask for the rows."""
        return True

    def _changed_read(self, doc: Document) -> str | None:
        if self.reads is None:
            return "possibly a record"
        for key, digests in self.reads.items():
            for id, digest in digests.items():
                if digest_of(plain_record(doc, key, id)) != digest:
                    return f"the record {id!r:.80} of {key!r}"
        return None


def _has_written(doc: Document, actor: str, seq: int) -> bool:
    """The turn excludes all clients, so any further write of this node is one of its own program."""
    has_new_log = doc.actor != actor and doc._count(doc.actor) > 0
    return has_new_log or doc._count(actor) != seq


def digest_of(plain: Value) -> bytes:
    """Return a hash of a stored record, or of ``ABSENT``."""
    if plain is ABSENT:
        return b""
    try:
        raw = canonical(plain)
    except ValueError, OverflowError:  # a counter has grown beyond 64 bits
        raw = pack_record(plain)
    return hashlib.blake2b(raw, digest_size=DIGEST_BYTES).digest()
