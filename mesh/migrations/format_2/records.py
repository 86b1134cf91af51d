"""Decodes task records of data format 2, which 0.2 wrote, and so did 0.3 in a mesh with 0.2 members.

Such a record has the layout of a blob. Its entries have the current encoding, but a large value is a blob, the owner is
in the epoch of each line, and answers and requests are notes in the header. ``importer`` converts it.
"""

from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b
from typing import Any, TypeAlias

import msgspec
from msgspec import Raw, Struct
from msgspec.structs import replace

from gossamer.mesh.extensions.blobs.log import FOREVER_MS
from gossamer.mesh.extensions.blobs.wire import COPIES, Epoch, Header, Line, Read, Word
from gossamer.mesh.extensions.tasks.journal.entries import (
    Answered,
    Asked,
    Command,
    Ended,
    JournalEntry,
    OnceStarted,
    Requested,
    Started,
    StepCompleted,
    decode,
    encode,
    stored_of,
    with_stored,
)
from gossamer.mesh.extensions.tasks.journal.head import ENDED, Head
from gossamer.mesh.extensions.tasks.journal.large_values import Large, reference
from gossamer.mesh.extensions.tasks.journal.operation_names import EMPTY_NAME
from gossamer.mesh.extensions.tasks.journal.reducer import apply_entry
from gossamer.mesh.extensions.tasks.journal.refusals import refusal_of
from gossamer.mesh.extensions.tasks.journal.status import Status

KIND = "task"
MARK = b"\x81\xa5$blob"  # how a value begins that stands for a blob: a dict with that one key
COMMAND_NOTES = ("wish/", "answer/")
NOTE_CHARS_MAX = 100
TOMBSTONE_MS = 90 * 86_400_000  # as in 0.3


class Claim(Struct, array_like=True, frozen=True, tag=2):
    """Announces that the sender is importing this task. The receiver does so too, and returns its copy's header."""

    id: Word
    epoch: Epoch


Question: TypeAlias = Claim | Read

decode_requests = msgspec.msgpack.Decoder(list[Question]).decode


# -- tombstones --------------------------------------------------------------------------------------------------------


def tombstone(id: str, at_ms: int, expires_ms: int, now_ms: int) -> Header:
    """What stays of a record after its import. It outranks every copy, and means "look for the new record".

    ``at_ms``: when the task was submitted. ``expires_ms``: see ``expiry_of``.
    """
    head = {"at_ms": at_ms, "expires_ms": expires_ms}
    return Header(KIND, id, COPIES, last=(FOREVER_MS, ""), head=head, closed_ms=now_ms, until_ms=now_ms + TOMBSTONE_MS)


def is_tombstone(copy: Header) -> bool:
    return "state" not in copy.head


def submitted_ms(copy: Header) -> int:
    """When the task was submitted, which distinguishes tasks that had the same key. A tombstone of 0.3 does not say."""
    return int(copy.head.get("at_ms", FOREVER_MS))


def expiry_of(copy: Header) -> int:
    """When the task may be forgotten, if it had finished in this format."""
    if is_tombstone(copy):
        return int(copy.head.get("expires_ms", FOREVER_MS))
    return copy.until_ms if copy.closed_ms else FOREVER_MS


# -- journals ----------------------------------------------------------------------------------------------------------


def read_notes(copies: Iterable[Header]) -> dict[str, Any]:
    """The notes of all copies. Of two with the same name the earlier one counts."""
    notes = [(at_ms, body, name) for copy in copies for name, (at_ms, body) in copy.notes.items()]
    return {name: msgspec.msgpack.decode(body) for _, body, name in sorted(notes, reverse=True)}


def read_journal(id: str, lines: Sequence[Line], notes: Mapping[str, Any]) -> tuple[list[JournalEntry], Status]:
    """The entries of a task, followed by the commands that still count, and the status that they give."""
    entries = [entry for entry in map(read_entry, lines) if entry is not None]
    status = Status(id)
    for entry in entries:
        apply_entry(status, entry)
    # An end uses up the requests that it has seen, also if the task was retried later.
    used = max((entry.requests for entry in entries if isinstance(entry, Ended)), default=0)
    requests = [request for request in _requests_in(notes) if request.number > used]
    answers = [
        Answered(question, Raw(encode(note["value"])), str(note.get("by", "")))
        for question in status.question_records.own
        if (note := notes.get(_answer_note(question)))
    ]
    # A failed task takes an answer only after its retry.
    commands: list[Command] = [*requests, *answers] if status.is_over else [*answers, *requests]
    for command in commands:
        if refusal_of(status, command) is None:
            apply_entry(status, command)
            entries.append(command)
    return entries, status


def read_entry(line: Line) -> JournalEntry | None:
    """Convert one line of an old record to a journal entry in the current format."""
    entry = decode(line.body)
    if isinstance(entry, Started):
        return replace(entry, epoch=line.epoch[0], node=line.epoch[1])
    if isinstance(entry, StepCompleted | OnceStarted | Asked | Answered) and not entry.name:
        entry = replace(entry, name=EMPTY_NAME)
    if entry is not None and bytes(memoryview(stored_of(entry))[: len(MARK)]) == MARK:
        name = msgspec.msgpack.decode(stored_of(entry))["$blob"]
        if isinstance(name, str):
            return with_stored(entry, reference(Large(0, blob=name)))
    return entry


def _requests_in(notes: Mapping[str, Any]) -> list[Requested]:
    """The requests among the notes of a record, in their order."""
    found = []
    for name, note in notes.items():
        kind, _, number = name.partition("/")
        is_request = kind == "wish" and number.isdecimal() and isinstance(note, Mapping)
        if is_request and note.get("do") in ("pause", "resume", "cancel", "retry"):
            found.append(Requested(note["do"], str(note.get("by", "")), name, int(number)))
    return sorted(found, key=lambda request: request.number)


def _answer_note(question: str) -> str:
    if len(question) > NOTE_CHARS_MAX:
        question = question[:NOTE_CHARS_MAX] + blake2b(question.encode(), digest_size=8).hexdigest()
    return "answer/" if question == EMPTY_NAME else f"answer/{question}"


def head_of(record: Header) -> Head | None:
    """The summary of a task with what its epoch and notes add; None for a tombstone."""
    try:
        head = msgspec.convert(record.head, Head)
    except msgspec.ValidationError:
        return None
    head = replace(head, owner=record.epoch[1], epoch=record.epoch[0])
    requests = [request for request in _requests_in(read_notes([record])) if request.number > head.requests]
    last = next((request for request in requests if request.do == "cancel"), requests[-1] if requests else None)
    if last is None:
        return head
    if head.state == "failed" and last.do == "retry":
        return replace(head, state="pending", left="it was sent again", deaths=0, until_ms=None, request="retry")
    return head if head.state in ENDED else replace(head, request=last.do, request_by=last.by)
