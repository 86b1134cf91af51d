"""The storage format of tasks and calls in the local archive, and its conversion to rows. This does no I/O.

A task is stored as the bytes of its journal, so archiving it decodes almost nothing.
"""

from collections.abc import Iterable
from typing import Any, Literal

import msgspec
from msgspec import Struct

from gossamer.mesh.extensions.tasks.journal.entries import (
    NOTHING,
    Ended,
    StepCompleted,
    StepFailed,
    Submitted,
    decode,
    stored_of,
)
from gossamer.mesh.extensions.tasks.journal.head import Head, decode_head
from gossamer.mesh.extensions.tasks.journal.large_values import shown
from gossamer.mesh.extensions.tasks.journal.reducer import apply_entry
from gossamer.mesh.extensions.tasks.journal.status import Status, TaskEvent
from gossamer.mesh.integrations.archive.interface import ArchiveRow, Time, valid_time

HOLDER_BYTES = 8  # how much of a node's id ``Item.holders`` stores
BIRTH_CHARS = 17  # at the beginning of a row id: 16 digits and a slash

encode = msgspec.msgpack.Encoder().encode


class Item(Struct, array_like=True, frozen=True, gc=False):
    """One task or call in the local archive.

    ``holders``: the nodes that archive it too, this one included. ``node``: the name of the one that ran it. ``body``:
    an ``ArchivedJournal``, or the details of a call.
    """

    row_id: str
    kind: Literal["task", "call"]
    version: int
    at_ms: Time
    name: str
    state: str
    holders: bytes
    node: str
    body: bytes


class ArchivedJournal(Struct, array_like=True, frozen=True, gc=False):
    """The entries of a task. A long journal has its ``head``, so that a list need not replay it. ``omitted`` lines of a
    very long one are missing before its end."""

    entries: list[bytes]
    head: bytes = b""
    omitted: int = 0


_decode_journal = msgspec.msgpack.Decoder(ArchivedJournal).decode


def row_id_of(key: str) -> str:
    """Return the row id of the record ``ID/BIRTH``.

    A task that runs again under the same id has another birth. The birth comes first, so that new rows are appended to
    an index, which costs a fraction of inserting them at random.
    """
    id, _, birth = key.partition("/")
    return f"{birth.zfill(BIRTH_CHARS - 1)}/{id}"


def holders_of(nodes: Iterable[bytes]) -> bytes:
    return b"".join(sorted(each[:HOLDER_BYTES] for each in nodes))


def row_of(item: Item) -> ArchiveRow:
    """The row of the task or call itself. Raises ``ValueError`` if the body is damaged."""
    value = _task(item) if item.kind == "task" else msgspec.msgpack.decode(item.body, type=dict[str, Any])
    id = value.get("id", "")
    return ArchiveRow(item.kind, item.row_id, item.version, item.at_ms, id, item.name, item.state, value)


def _task(item: Item) -> dict[str, Any]:
    journal = _decode_journal(item.body)
    head = _head(journal)
    first = next((each for each in map(decode, journal.entries) if isinstance(each, Submitted)), None)
    end = _end(journal)
    return {
        "id": item.row_id[BIRTH_CHARS:],
        "name": head.name,
        "namespace": head.namespace,
        "state": head.state,
        "arguments": None if first is None else first.arguments,
        "result": shown(NOTHING if end is None else stored_of(end)),
        "error": head.error,
        "traceback": "" if end is None else end.traceback,
        "submitted_ms": head.at_ms,
        "ended_ms": head.ended_ms,
        "attempts": head.attempts,
        "node": item.node,
        "by": head.by,
        "version": head.version,
        "parent": head.parent or None,
        "omitted_entries": journal.omitted,
    }


def _head(journal: ArchivedJournal) -> Head:
    if journal.head:
        return decode_head(journal.head)
    status = Status("")
    for each in journal.entries:
        apply_entry(status, decode(each))
    return status.head()


def _end(journal: ArchivedJournal) -> Ended | None:
    """Return the entry that ended the task. Later end entries only close its retry window."""
    found = None
    for entry in map(decode, reversed(journal.entries)):
        if isinstance(entry, Ended):
            found = entry
        elif found is not None:
            break
    return found


def events_of(item: Item) -> list[ArchiveRow]:
    """The events of a task, numbered as ``task.events()`` does. One without a time of its own has that of the event
    before it. Raises ``ValueError`` if the body is damaged."""
    if item.kind != "task":
        return []
    journal, id, events = _decode_journal(item.body), item.row_id[BIRTH_CHARS:], list[TaskEvent]()
    owner, status, rows, at_ms = _head(journal).owner, Status(id, events), list[ArchiveRow](), 0
    for entry in map(decode, journal.entries):
        if journal.omitted and isinstance(entry, Ended):
            break  # its number is unknown
        apply_entry(status, entry)
        took_ms = entry.duration_ms if isinstance(entry, StepCompleted | StepFailed) else None
        at_ms = valid_time(max(at_ms, getattr(entry, "at_ms", 0) + (took_ms or 0)))
        for event in events[len(rows) :]:
            value = {
                "id": id,
                "seq": event.seq,
                "at_ms": at_ms,
                "state": event.state,
                "progress": event.progress,
                "text": event.text,
                "question": event.question,
                "value": shown(entry.stored if isinstance(entry, StepCompleted) else event.value),
                "duration_ms": took_ms,
                "node": item.node if event.node and event.node == owner else event.node[:8],
            }
            row_id = f"{item.row_id}/{event.seq:08d}"
            rows.append(ArchiveRow("event", row_id, item.version, at_ms, id, item.name, event.state, value))
    return rows
