"""Tasks in records of format 2, which 457a18f wrote, and still writes where it runs in the same mesh.

Such a record names no keepers, one copy counts as an acknowledgement, and commands are notes in its header. Entries
have the same encoding as today, but a large value is a blob, and the owner is known from the epoch of each line.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import aclosing, suppress
from hashlib import blake2b
from typing import Any

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from mesh.base.errors import Closed, MeshError
from mesh.core.extension import Context
from mesh.core.node import CoreNode
from mesh.storage.blobs.base import COPIES, Entry, Epoch, Record, Records
from mesh.storage.blobs.extension import KeepersExtension
from mesh.storage.blobs.placement import ranked
from mesh.storage.errors import RecordFenced, UnknownRecord
from mesh.storage.records.members import Members
from mesh.storage.records.wire import Config
from mesh.work.tasks import values
from mesh.work.tasks.entries import (
    EMPTY_NAME,
    Answered,
    AnyEntry,
    Asked,
    AttemptFailed,
    Command,
    Ended,
    Large,
    Migrated,
    OnceStarted,
    Requested,
    Started,
    StateChanged,
    StepCompleted,
    Submitted,
    TimerStarted,
    decode,
    encode,
    large_of,
    reference,
    stored_of,
    with_stored,
)
from mesh.work.tasks.errors import AlreadyAnswered
from mesh.work.tasks.head import ENDED, Head
from mesh.work.tasks.journal import Journal, Source, Write
from mesh.work.tasks.status import Status

KIND = "task"
MARK = b"\x81\xa5$blob"  # how a value begins that stands for a blob: a dict with that one key
BLOB_KEEP_S = MIGRATED_KEEP_S = 90 * 86_400.0
NOTE_CHARS_MAX = 100
AGAIN_S, AGAIN_MAX_S = 0.1, 5.0
CLAIM_TRIES = 5
NEWER_FORM = "this node's version of gossamer cannot follow the task, which goes on in a newer form; upgrade the node"


def read_entry(line: Entry) -> AnyEntry | None:
    """A line of the record, as an entry of today."""
    entry = decode(encode(line.body))
    if isinstance(entry, Started):
        return replace(entry, epoch=line.epoch[0], node=line.epoch[1])
    if isinstance(entry, StepCompleted | OnceStarted | Asked | Answered) and not entry.name:
        entry = replace(entry, name=EMPTY_NAME)
    if entry is not None and bytes(memoryview(stored_of(entry))[: len(MARK)]) == MARK:
        name = msgspec.msgpack.decode(stored_of(entry))["$blob"]
        if isinstance(name, str):
            return with_stored(entry, reference(Large(0, blob=name)))
    return entry


def requests_in(notes: Mapping[str, Any]) -> list[Requested]:
    """The requests among the notes of a record, in their order."""
    found = []
    for name, note in notes.items():
        kind, _, number = name.partition("/")
        is_request = kind == "wish" and number.isdecimal() and isinstance(note, Mapping)
        if is_request and note.get("do") in ("pause", "resume", "cancel", "retry"):
            found.append(Requested(note["do"], str(note.get("by", "")), name, int(number)))
    return sorted(found, key=lambda each: each.number)


def new_requests(notes: Mapping[str, Any], status: Status) -> list[Requested]:
    """The requests that ``status`` has not seen, and that still count."""
    seen = max(status.request.number, status.wishes)
    return [each for each in requests_in(notes) if each.number > seen and status.refusal(each) is None]


def new_answers(notes: Mapping[str, Any], status: Status) -> list[Answered]:
    """The answers among the notes that ``status`` has not seen, and that still count."""
    found = [(name, notes.get(_answer_note(name))) for name in status.questions if name not in status.outcomes]
    answers = [Answered(name, Raw(encode(note["value"])), str(note.get("by", ""))) for name, note in found if note]
    return [each for each in answers if status.refusal(each) is None]


def _answer_note(question: str) -> str:
    if len(question) > NOTE_CHARS_MAX:
        question = question[:NOTE_CHARS_MAX] + blake2b(question.encode(), digest_size=8).hexdigest()
    return "answer/" if question == EMPTY_NAME else f"answer/{question}"


def head_of(record: Record) -> Head | None:
    """The summary of a task with what its epoch and notes add; None if the record is not that of a task."""
    try:
        head = msgspec.convert(record.head, Head)
    except msgspec.ValidationError:
        return None
    head = replace(head, owner=record.epoch[1], epoch=record.epoch[0])
    requests = [each for each in requests_in(record.notes) if each.number > head.requests]
    last = next((each for each in requests if each.do == "cancel"), requests[-1] if requests else None)
    if last is None:
        return head
    if head.state == "failed" and last.do == "retry":
        return replace(head, state="pending", left="it was sent again", deaths=0, until_ms=None, request="retry")
    return head if head.state in ENDED else replace(head, request=last.do, request_by=last.by)


def minority_wait_s(context: Context, members: Members, id: str) -> float:
    """For how long this side of a cut waits before it continues a task; 0 if it has most of its keepers."""
    counted = [
        (each.id, each.has_disk) for each in context.peers.values() if each.is_present or each.cause == "timeout"
    ]
    config = Config(tuple(map(bytes, ranked(id, counted, COPIES))))
    return members.minority_wait_s(config) if members.missing(config) else 0.0


async def store_entry(node: CoreNode, write: Write) -> tuple[AnyEntry, Raw]:
    """An entry as it will be read, and its line. Raises ``BlobsFull`` and ``KeepersUnreachable``."""
    entry = write.entry
    assert entry is not None
    stored = stored_of(entry)
    if (large := large_of(stored)) is not None:
        name = large.blob
    elif not write.body or bytes(memoryview(stored)[: len(MARK)]) == MARK:
        name = str(await KeepersExtension.of(node).shards.blobs.put(bytes(stored), COPIES, keep=BLOB_KEEP_S))
    else:
        return entry, Raw(write.body)
    line = encode(with_stored(entry, Raw(encode({"$blob": name}))))
    return with_stored(entry, reference(Large(0, blob=name))), Raw(line)


async def load_value(node: CoreNode, stored: Raw) -> bytes:
    """The encoded value. Raises ``UnknownBlob`` and ``KeepersUnreachable``."""
    large = large_of(stored)
    return bytes(stored) if large is None else await KeepersExtension.of(node).shards.blobs.get(large.blob)


async def send_command(records: Records, id: str, command: Command) -> None:
    """Leave a command as a note. Raises ``AlreadyAnswered`` and ``KeepersUnreachable``."""
    if isinstance(command, Answered):
        answer = {"value": values.decode(bytes(command.stored)), "by": command.by, "id": command.id}
        found = await records.note(id, _answer_note(command.name), answer)
        if found.get("id") != command.id:
            raise AlreadyAnswered(id, command.name, str(found.get("by", "")))
        return
    if not isinstance(command, Requested):
        raise MeshError(f"the task {id} is shared with a member of an older version; upgrade it, then try again")
    note, found = {"do": command.do, "by": command.by, "id": command.id}, None
    number = max([0, *(each.number for each in requests_in((await records.read(id, -1)).notes))])
    while found != note:  # another request may have taken the number
        number += 1
        found = await records.note(id, f"wish/{number}", note)


async def claim(records: Records, id: str, epoch: Epoch) -> tuple[Record, Epoch]:
    """The whole record, and the epoch under which this node owns it. Raises ``RecordFenced``."""
    for _ in range(CLAIM_TRIES):
        record = await records.claim(id, epoch)
        last = record.entries[-1].epoch
        if last[0] < epoch[0] or last[1] == epoch[1]:
            return record, epoch
        epoch = last[0] + 1, epoch[1]  # the keeper that offered it did not know of its last owner
    raise RecordFenced(id, epoch[1])


class Format2Source:
    """See ``journal.Source``."""

    def __init__(self, node: CoreNode, records: Records, record: Record) -> None:
        self._node, self._records = node, records
        self.record, self._seq = record, 0
        self._status = Status(record.id)  # of what was returned, to see which requests still count
        self._is_read = self._is_stale = False
        self.is_migrated = False

    @property
    def is_behind(self) -> bool:
        return not self._is_read

    @property
    def notes(self) -> dict[str, Any]:
        return self.record.notes

    def again(self) -> Source:
        other = Format2Source(self._node, self._records, self.record)
        other._is_stale = True
        return other

    def follow(self, other: Source) -> None:
        self._is_read, self._is_stale = False, True

    async def poll(self) -> None:
        self._is_stale = False
        self._take(await self._records.read(self.record.id, self._seq))

    def _take(self, record: Record) -> None:
        if record.seq >= self._seq or record.is_closed:
            self.record, self._is_read = record, False

    async def page(self) -> list[AnyEntry | None] | None:
        if self._is_stale:
            await self.poll()
        record, entries = self.record, list[AnyEntry | None]()
        for line in record.entries:
            if line.seq == self._seq + 1:
                self._seq += 1
                entries.append(read_entry(line))
                self._status.apply(entries[-1])
        for request in new_requests(record.notes, self._status):
            entries.append(request)
            self._status.apply(request)
        self.is_migrated |= any(isinstance(each, Migrated) for each in entries) or head_of(record) is None
        self._is_read = True
        if record.is_closed and not self._status.is_over and not self.is_migrated and record.seq > len(record.entries):
            self._seq, self._status = 0, Status(record.id)  # it ended otherwise on the other side of a cut
            await self.poll()
            return None
        return entries

    async def wait(self, *, for_end: bool) -> None:
        async with aclosing(self._records.follow(self.record.id, self._seq)) as records:
            async for record in records:
                if record.seq != self.record.seq or record.notes != self.record.notes or record.is_closed:
                    self._take(record)
                    if self.is_behind:
                        return

    def holds_end(self) -> tuple[bool, bool]:
        return True, False

    def missing(self) -> list[str]:
        return []

    async def load(self, stored: Raw) -> bytes:
        return await load_value(self._node, stored)

    async def note(self, name: str, value: Any) -> Any:
        return await self._records.note(self.record.id, name, value)


class Format2Journal(Journal):
    """See ``Journal``. It writes what 457a18f can read, and any copy counts as a majority."""

    is_format_2 = True

    def __init__(
        self, node: CoreNode, context: Context, records: Records, members: Members, id: str, epoch: int
    ) -> None:
        super().__init__(id)
        self._node, self._context, self._records, self._members = node, context, records, members
        self._epoch: Epoch = epoch, str(node.id)
        self._written = 0
        self._is_waiting = False  # as 457a18f sees it
        self._answers: set[str] = set()  # questions whose notes were copied into the journal

    async def open(self) -> None:
        try:
            record, self._epoch = await claim(self._records, self.status.id, self._epoch)
        except RecordFenced:
            raise UnknownRecord(self.status.id) from None
        if head_of(record) is None:
            raise UnknownRecord(self.status.id)
        for line in record.entries:
            self.status.apply(read_entry(line))
        self._written = record.seq
        for request in new_requests(record.notes, self.status):
            self.status.apply(request)

    async def load(self, stored: Raw) -> bytes:
        return await load_value(self._node, stored)

    def next_epoch(self) -> int:
        return self._epoch[0]

    def lacks_majority(self) -> bool:
        return False

    async def _watch(self) -> None:
        while True:
            with suppress(MeshError):
                async with aclosing(self._records.follow(self.status.id, self._written)) as records:
                    async for record in records:
                        if record.epoch > self._epoch:
                            self._lose()
                            return
                        self._hear(record.notes)
            await asyncio.sleep(AGAIN_MAX_S if self.status.is_over else AGAIN_S)

    def _hear(self, notes: Mapping[str, Any]) -> None:
        for request in new_requests(notes, self.status):
            if request.do != "retry":
                self.status.apply(request)
                self.on_update()
        for answer in new_answers(notes, self.status):
            if answer.name not in self._answers and answer.name in self.status.waits:
                self._answers.add(answer.name)
                self.write(answer).add_done_callback(lambda _: self.on_update())

    async def _send_all(self) -> None:
        while self._pending and not self.is_lost:
            writes, self._pending, lines = self._pending, [], list[Raw]()
            for write in writes:
                if write.entry is not None:
                    lines += await self._lines(write)
            copies = await self._append(lines) if lines else 1
            for write in writes:
                self.backlog -= write.size
                write.finish(copies)

    async def _lines(self, write: Write) -> list[Raw]:
        """457a18f knows one wait at a time, and refuses a record that goes from there to anything but work."""
        entry, lines = write.entry, []
        assert entry is not None
        if isinstance(entry, Ended):
            write = Write(ended := replace(entry, requests=self.status.request.number), write.body and encode(ended))
        if self._is_waiting and isinstance(entry, Asked | TimerStarted | AttemptFailed | Ended):
            lines.append(Raw(encode(StateChanged("processing"))))
            self.status.apply(StateChanged("processing"))
        if (
            isinstance(entry, StateChanged)
            and entry.state not in ("paused", "processing")
            and not self.status.is_paused
        ):
            return lines
        self._is_waiting = isinstance(entry, Asked | TimerStarted | StateChanged) or (
            self._is_waiting and not isinstance(entry, Answered | Started | AttemptFailed)
        )
        pause = AGAIN_S
        while True:
            try:
                entry, line = await store_entry(self._node, write)
                break
            except Closed:
                raise
            except MeshError:
                await asyncio.sleep(pause := min(2 * pause, AGAIN_MAX_S))
        self.status.apply(entry)
        return [*lines, line]

    async def _append(self, lines: list[Raw]) -> int:
        """Until a keeper has them: a task does not fail because none is in reach."""
        status, pause = self.status, AGAIN_S
        head = {**msgspec.to_builtins(status.head()), "keep_s": status.sealed_keep_ms / 1000}
        while (wait_s := minority_wait_s(self._context, self._members, status.id)) > 0:
            await self._members.changed(wait_s)
        while True:
            try:
                copies = await self._records.append(
                    status.id, lines, epoch=self._epoch, after=self._written, head=head, close=status.is_final
                )
            except RecordFenced:
                raise UnknownRecord(status.id) from None
            except Closed:
                raise
            except MeshError:
                await asyncio.sleep(pause := min(2 * pause, AGAIN_MAX_S))
            else:
                self._written += len(lines)
                return copies


async def create(node: CoreNode, records: Records, id: str, write: Write) -> Record:
    """A new record, or the one that has this id already."""
    entry, line = await store_entry(node, write)
    assert isinstance(entry, Submitted)
    status = Status(id)
    status.apply(entry)
    copies = (await records.create(KIND, id, line, head=msgspec.to_builtins(status.head()))).copies
    record = await records.read(id)
    record.copies = copies
    return record
