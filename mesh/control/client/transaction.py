"""The writes that a client's block has collected. They lie over its reads, until they are committed as one change."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec
from msgspec.structs import replace

from gossamer.crdt.core.errors import ChangeTooLarge, InvalidValue
from gossamer.crdt.core.root_errors import TryAgain
from gossamer.crdt.core.value import Value
from gossamer.crdt.engine.change import LARGE_CHANGE_BYTES_MAX
from gossamer.crdt.tables.api.rows import View
from gossamer.crdt.tables.edits import is_same
from gossamer.crdt.tables.expiry import timed_id
from gossamer.crdt.tables.flat import are_rows
from gossamer.crdt.tables.lost_updates import edit_refusal, overlaps_in_number
from gossamer.crdt.tables.reading import ABSENT
from gossamer.crdt.tables.spelling import is_respelled
from gossamer.crdt.tables.table_reader import NOTHING_WRITTEN, Written
from gossamer.crdt.tables.written_records import WrittenRecords
from gossamer.mesh.control.client.block_unique import BlockUnique
from gossamer.mesh.control.client.connection import Connection
from gossamer.mesh.control.client.held_turn import LeasedTurn, LockedTurn, held_turn
from gossamer.mesh.control.client.table_memory import TableMemory
from gossamer.mesh.control.requests.table_requests import BatchDelete, BatchPut, Target, WriteBatch
from gossamer.mesh.control.requests.turn_requests import (
    TURN_LOST,
    BatchEdit,
    BatchRevert,
    BlockWrite,
    CommitTurn,
    Digests,
    GetStamp,
    Turn,
    digest_of,
)
from gossamer.transport.errors import Misuse

if TYPE_CHECKING:
    from gossamer.mesh.control.client.table import ClientTable

WRITES_MAX = 1_000_000  # each is kept in memory until the commit, and the member does nothing else during that
READS_MAX = 100_000  # records whose digests are kept. Beyond it, any write of a hosting node fails the commit
ID_SUFFIX_BYTES = 4
MEASURED_TOGETHER = 64  # records, whose encoding has at most as many MiB


class TableWrite(NamedTuple):
    """A write and its table. The number of the table in ``write`` is set at the commit."""

    table: ClientTable[Any]
    write: BlockWrite


class Step(NamedTuple):
    """A write, with its record as the block has seen it ``before`` and ``after``. Either may be ``ABSENT``."""

    table: ClientTable[Any]
    write: BlockWrite
    before: Value = ABSENT
    after: Value = ABSENT
    is_first: bool = True  # of its record in this transaction


class Transaction:
    """The state that a block shares with those inside it, which decide who may call it when (``blocks``).

    A batch has no ``space`` until it uses a table, and no turn until it reads or uses the methods of a table.
    """

    def __init__(self, connection: Connection, memory: TableMemory) -> None:
        self.connection = connection
        self.space: str | None = None
        self.steps: list[Step] = []
        self._memory = memory
        self._is_space_fixed = False
        self._held: LockedTurn | LeasedTurn | None = None
        self._written: dict[str, WrittenRecords] = defaultdict(WrittenRecords)  # the result of ``steps``, by key
        self._unique = BlockUnique()
        self._reads: Digests = {}
        self._read_count = 0
        self._stamp = 0  # of the latest new id

    # -- the turn ------------------------------------------------------------------------------------------------------

    @property
    def turn(self) -> Turn | None:
        return None if self._held is None else self._held.turn

    def read_in(self, space: str) -> None:
        if self.space is None:
            self.space = space

    def write_in(self, space: str) -> None:
        """Raises ``Misuse`` if it belongs to another space."""
        if self.space not in (None, space):
            if self._is_space_fixed:
                raise Misuse(
                    f"a transaction, edit or batch must stay in one space, but uses {self.space!r} and {space!r}: "
                    "keep these tables in one space, or use a block for each"
                )
            # A batch has only read the other space so far.
            self.release()
            self._held = None
            self._reads = {}
        self.space = space
        self._is_space_fixed = True

    async def take_turn(self) -> None:
        assert self.space is not None
        if self._held is not None and self._held.turn is not None:
            await self.keep_turn()
            return
        if self._held is None:
            after = partial(self._memory.latest_writes.get, self.space)
            self._held = held_turn(self.connection, self.space, after, may_continue=True)
        try:
            with self._memory.handling_refusals(self.space):
                await self._held.begun()
        except Exception:
            self.release()  # in a caller's thread, a signal handler may raise just after it has begun
            self._held = None
            raise

    async def keep_turn(self) -> None:
        """Note that the block is still at work. Raises ``TryAgain`` like ``check_turn``."""
        self.check_turn()
        if self._held is not None:
            await self._held.keep()

    def keep_turn_soon(self) -> None:
        """Like ``keep_turn``, for a caller that cannot wait. Any thread may call this."""
        if isinstance(self._held, LeasedTurn):
            self._held.keep_soon()

    def check_turn(self) -> None:
        """Raise ``TryAgain`` if the turn was lost. What the block reads from then on need not fit its earlier reads."""
        if self._held is not None and self._held.turn is not None and self._held.is_lost:
            raise TryAgain(TURN_LOST)

    @property
    def is_leased(self) -> bool:
        return isinstance(self._held, LeasedTurn)

    @property
    def is_lease_due(self) -> bool:
        """Whether ``keep_turn`` has to renew it, or to report its loss."""
        return isinstance(self._held, LeasedTurn) and (self._held.is_due or self._held.is_lost)

    def release(self) -> None:
        """Any thread may call this."""
        if (held := self._held) is not None:
            held.release()

    async def released(self) -> None:
        if self._held is not None:
            await self._held.released()

    # -- reading -------------------------------------------------------------------------------------------------------

    def written(self, key: str) -> Written:
        return self._written.get(key, NOTHING_WRITTEN)

    def note_read(self, key: str, id: str, plain: Value) -> None:
        """Remember how the member had a record, so that the commit can detect a write of the node's own program."""
        digests = self._reads.setdefault(key, {})
        if id not in digests and self._read_count <= READS_MAX:
            digests[id] = digest_of(plain)
            self._read_count += 1

    # -- writing -------------------------------------------------------------------------------------------------------

    async def new_id(self) -> str:
        assert self.turn is not None and self.space is not None
        if self.turn.is_continued and not self._stamp:
            self._stamp = await self.connection.ask(GetStamp(space=self.space))
        self._stamp = max(self._stamp, self.turn.stamp) + 1
        return timed_id(self._stamp, self.connection.env.entropy(ID_SUFFIX_BYTES))

    def check_room(self, count: int) -> None:
        if len(self.steps) + count > WRITES_MAX:
            raise InvalidValue(
                f"a transaction or batch may have at most {WRITES_MAX} writes: "
                "split it, or load with `update` outside of a block"
            )

    async def stage(self, writes: Sequence[TableWrite], check_open: Callable[[], None]) -> list[Step]:
        """Lay all of ``writes`` over the reads, or none. Raises what they would raise outside of a block.

        ``check_open`` raises if the block has ended meanwhile.
        """
        self.check_room(len(writes))
        ids = _ids_by_table(writes)
        stored: dict[str, dict[str, Value]] = {}
        for table, write in writes:
            if isinstance(write, BatchEdit):  # it has read its record in this turn
                stored.setdefault(table._key, {})[write.id] = write.edit.read
        for table, table_ids in ids.items():
            await table._before_write()
            records = stored.setdefault(table._key, {})
            if unknown := [id for id in table_ids if id not in self.written(table._key) and id not in records]:
                records |= await table._committed(unknown)
        check_open()
        steps = []
        outcome: dict[tuple[str, str], Value] = {}  # by key and id
        for table, write in writes:
            records = stored[table._key]
            written = self.written(table._key)
            is_first = write.id not in written and (table._key, write.id) not in outcome
            before = outcome.get((table._key, write.id), written.get(write.id, records.get(write.id, ABSENT)))
            if not is_first and isinstance(write, BatchEdit) and _undoes(table, write, before):
                raise edit_refusal(table._key, write.id)
            after = outcome[table._key, write.id] = _result_of(table, write, before)
            steps.append(Step(table, write, before, after, is_first))
        # Before they are laid over the reads, since other tasks of the block run while this waits.
        if any(table._constraints for table in ids):
            await self._unique.check(steps, self.steps, self.written)
            check_open()
        self.steps += steps
        for (key, id), after in outcome.items():
            self._written[key].put(id, after)
        return steps

    def undo(self, start: int) -> None:
        """Remove the steps from the index ``start`` on."""
        self._unique.undo(start)
        while len(self.steps) > start:
            step = self.steps.pop()
            written = self._written[step.table._key]
            if step.is_first:
                written.pop(step.write.id, None)
            else:
                written.put(step.write.id, step.before)

    async def stage_unread(self, writes: Sequence[TableWrite], check_open: Callable[[], None]) -> None:
        """Like ``stage``, for writes that no read will see. Only code of a model, which the member lacks, needs it."""
        if any(table._reads_before_writes for table, _ in writes):
            await self.stage(writes, check_open)
        else:
            self.steps += [Step(table, write) for table, write in writes]

    async def commit(self) -> None:
        """Returns and raises like a write of a table."""
        self.check_turn()
        if self.steps:
            await self._send()
        if self._held is not None:
            self._held.note_settled()

    async def _send(self) -> None:
        targets, writes = self._numbered()
        _require_fit(writes)
        first, *others = targets
        request: Callable[..., WriteBatch]
        if self.turn is not None:
            reads = self._reads if self._read_count <= READS_MAX else None
            request = partial(CommitTurn, turn=self.turn, reads=reads, stamp=self._stamp)
        else:
            # It rests on no read, so the member takes the turn for it, as for any plain write.
            request = WriteBatch
        action = "edit" if all(isinstance(write, BatchEdit) for write in writes) else "batch"
        fields: dict[str, Any] = {"others": others, "writes": writes}
        failed = await self.steps[0].table._write(action, partial(request, **fields), views=first.views)
        if failed is not None:
            step = self.steps[failed]
            raise _missing(step.table, step.write.id)

    def _numbered(self) -> tuple[list[Target], list[BlockWrite]]:
        """A program may open a table for each write, and its outline should still be sent once."""
        numbers: dict[object, int] = {}
        tables: list[tuple[ClientTable[Any], dict[str, View]]] = []
        writes = []
        for _, run in groupby(self.steps, lambda step: id(step.table)):
            steps = [*run]
            table = steps[0].table
            number = numbers.setdefault((table._identity, table._model), len(numbers))
            if number == len(tables):
                tables.append((table, {}))
            _, views = tables[number]
            for step in steps if table._reads_before_writes else ():
                if type(step.before) is dict and step.write.id not in views:
                    views |= table._views_of({step.write.id: step.before})
            writes += [
                step.write if step.write.table == number else replace(step.write, table=number) for step in steps
            ]
        return [table._target(views) for table, views in tables], writes


def _require_fit(writes: Sequence[BlockWrite]) -> None:
    """Raise ``ChangeTooLarge`` if the new records exceed the limit. Only the member knows the size of their change."""
    records = [write.before if type(write) is BatchRevert else getattr(write, "record", None) for write in writes]
    size = sum([len(write.id) for write in writes])
    for at in range(0, len(records), MEASURED_TOGETHER):
        with suppress(OverflowError, TypeError, RecursionError):  # sending it raises the proper error
            size += len(msgspec.msgpack.encode(records[at : at + MEASURED_TOGETHER]))
    if size > LARGE_CHANGE_BYTES_MAX:
        raise ChangeTooLarge(size, LARGE_CHANGE_BYTES_MAX)


def _ids_by_table(writes: Iterable[TableWrite]) -> dict[ClientTable[Any], dict[str, None]]:
    ids: dict[ClientTable[Any], dict[str, None]] = {}
    for table, write in writes:
        ids.setdefault(table, {})[write.id] = None
    return ids


def _undoes(table: ClientTable[Any], write: BatchEdit, written: Value) -> bool:
    """Whether an edit changes a number that its transaction has ``written`` since the edit read the record."""
    if type(written) is not dict or is_same(written, write.edit.read):
        return False
    return overlaps_in_number(table._model.shape, write.base, table._model.normalised(written), write.record)


def _result_of(table: ClientTable[Any], write: BlockWrite, before: Value) -> Value:
    """Return the record that ``write`` makes of ``before``. The real model decides that, in a temporary document."""
    id = write.id
    if isinstance(write, BatchDelete):
        if before is ABSENT:
            raise _missing(table, id)
        return ABSENT
    if isinstance(write, BatchPut) and type(before) is not dict:
        return write.record
    if isinstance(write, BatchPut | BatchEdit) and _only_assigns(table, write, before):
        return write.record
    if isinstance(write, BatchEdit):
        write = write.in_rehearsal()
    if before is not ABSENT and type(before) is not dict:
        table._record(id, before)  # raises, since it has no fields to write to
    rows = table._rehearsal({} if before is ABSENT else {id: before})
    try:
        write.apply(rows)
    except KeyError:
        raise _missing(table, id) from None
    return rows.get(id)


def _only_assigns(table: ClientTable[Any], write: BatchPut | BatchEdit, before: Value) -> bool:
    """Whether ``write`` only assigns registers, with nothing to merge and no code of the model to run."""
    shape = table._model.shape
    if table._reads_before_writes or not shape.is_flat or shape.has_lists or type(before) is not dict:
        return False
    if isinstance(write, BatchEdit) and not is_same(before, write.base):
        return False
    if not are_rows(shape, [write.record]):
        return False  # the rehearsal has the error
    # Another spelling of a number or a time may be ignored (``spelling``).
    return before.keys() == write.record.keys() and not any(
        is_respelled(shape.at(field), before[field], value)
        for field, value in write.record.items()
        if not is_same(before[field], value)
    )


def _missing(table: ClientTable[Any], id: str) -> KeyError:
    missing = KeyError(id)
    missing.add_note(f"The table {table._key!r} has no such record.")
    return missing
