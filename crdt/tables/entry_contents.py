"""Finds what the delete of a record has to name: the latest write of each actor, and the elements to purge.

Each function returns None for an entry of which a delete may leave something, such as the row of a counter. An encoded
entry (``core.rows``) of a usual form is examined without building its objects.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.hlc import WEAK_STAMPS
from gossamer.crdt.core.removal import latest
from gossamer.crdt.core.rows import PACKED_NONE, decode_row, is_row, row_writers, single_author
from gossamer.crdt.core.value import unpack
from gossamer.crdt.defaults.marks import Keys
from gossamer.crdt.engine.entry_undo import Entry
from gossamer.crdt.sequence.nested import ListStore
from gossamer.crdt.tables.entry_values import UNREADABLE, Unusual
from gossamer.crdt.tables.generations import GENERATION
from gossamer.crdt.tables.item_marks import ITEMS
from gossamer.crdt.tables.reading import NEEDS_CREATION
from gossamer.crdt.types.add_wins_set import SetStore
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.register import RegisterStore
from gossamer.crdt.types.text import TextStore


class Insertion(NamedTuple):
    """The only operation of the list or text at ``path`` in its record."""

    path: Keys
    kind: str
    actor: str
    seq: int
    length: int


class Contents(NamedTuple):
    entry: Entry  # as an undo puts it back
    seqs: dict[str, int]  # the latest sequence number of each actor
    insertions: Sequence[Insertion] = ()  # outside of list items, which are purged whole


def mark_contents(marks: MapStore, id: str, is_tombstone: bool = False) -> Contents | None:
    """Examine the mark of a record. It must have one write, which is a creation, or else a tombstone."""
    body = _body_of(marks, id)
    if body is not None:
        written = single_author(body)
        if written is None:
            return None
        actor, write = written
        return Contents(body, {actor: write.seq}) if (write.value == PACKED_NONE) == is_tombstone else None
    mark = marks.children.get(id)
    if type(mark) is not RegisterStore or mark.more or mark.last is None:
        return None
    dot, _, raw = mark.last
    return Contents(mark, _by_actor([dot], marks.names)) if (raw == PACKED_NONE) == is_tombstone else None


def record_contents(table: MapStore, id: str) -> Contents | None:
    """Examine the fields of a record. One must be an ordinary register, or it might not count as a record."""
    body = _body_of(table, id)
    if body is not None and is_row(body):
        return _of_row(body)
    kinds, contents = _of_map(table, id, body)
    return contents if RegisterStore.kind in kinds.values() else None


def parts_contents(parts: MapStore, id: str) -> Contents | None:
    """Examine the entry of a record in the section ``parts``. It must have only marks of items, or of generations."""
    body = _body_of(parts, id)
    if body is not None and is_row(body) and GENERATION in decode_row(body).values:
        row = _of_row(body)
        return None if row.insertions else row
    kinds, contents = _of_map(parts, id, body)
    has_only_those = kinds == {ITEMS: MapStore.kind} or GENERATION in kinds
    return contents if has_only_those and contents and contents.seqs and not contents.insertions else None


def edit_mark_contents(changed: MapStore, id: str) -> Contents | None:
    """Examine the entry of a record in the section ``changed``. It must have only the mark that each edit writes."""
    kinds, contents = _of_map(changed, id, _body_of(changed, id))
    return contents if kinds == {NEEDS_CREATION: RegisterStore.kind} else None


def _body_of(store: MapStore, id: str) -> bytes | None:
    paged = store.paged
    return None if paged is None else paged.encoded(id)


def _of_row(body: bytes) -> Contents:
    seqs, lists = row_writers(body)
    return Contents(body, seqs, [Insertion((field,), "list", actor, seq, size) for field, actor, seq, size in lists])


def _of_map(store: MapStore, id: str, body: bytes | None) -> tuple[dict[str, str], Contents | None]:
    """Return the kind of each child of an entry that is a map, and its contents."""
    if body is not None:
        with suppress(*UNREADABLE, LookupError):
            actors, ((kind, entries),) = unpack(body)
            if kind != "map":
                return {}, None
            contents = Contents(body, {}, [])
            _add_encoded(contents, actors, (), kind, entries)
            return {key: inner_kind for key, inner_kind, _ in entries}, contents
    entry = store.children.get(id)
    insertions: list[Insertion] = []
    if type(entry) is not MapStore or not _add_objects(insertions, store.names, (), entry):
        return {}, None
    kinds = {key: child.kind for key, child in entry.children.items() if not child.is_bottom()}  # type: ignore[union-attr]
    return kinds, Contents(entry, _by_actor(latest([entry]), store.names), insertions)


def _by_actor(dots: Iterable[Dot], names: ActorTable) -> dict[str, int]:
    return {names.names[dot & INDEX_MASK]: dot >> INDEX_BITS for dot in dots}


def _add_encoded(found: Any, actors: list[str], path: Keys | None, kind: str, content: Any) -> None:
    """Add an object as a snapshot has it. ``path`` is None inside a list item. Raises one of ``UNREADABLE``."""
    match kind, content:
        case "register", [[rank, seq, stamp, _]] if stamp not in WEAK_STAMPS:
            pass
        case "map", entries:
            for key, inner_kind, inner in entries:
                _add_encoded(found, actors, None if path is None else (*path, key), inner_kind, inner)
            return
        case "list", [[[rank, [seq, length]]], [1], [size], [1], _, [], objects] if size == length:
            for _, inner_kind, inner in objects:
                _add_encoded(found, actors, None, inner_kind, inner)
        case "text", [[[rank, [seq, length]]], [1], [size], [1], _] if size == length:
            pass
        case _:
            raise Unusual
    if kind != "register" and path is not None:
        found.insertions.append(Insertion(path, kind, actors[rank], seq, length))
    found.seqs[actors[rank]] = max(seq, found.seqs.get(actors[rank], 0))


def _add_objects(found: list[Insertion], names: ActorTable, path: Keys | None, slot: Any) -> bool:
    """Like ``_add_encoded``, for the insertions alone. Returns False if a delete may leave something of ``slot``."""
    if type(slot) is RegisterStore:
        return not any(stamp in WEAK_STAMPS for _, stamp, _ in slot.writes)
    if type(slot) is MapStore:
        inside = ((None if path is None else (*path, key), child) for key, child in slot.children.items())
        return all(_add_objects(found, names, below, child) for below, child in inside)
    if type(slot) not in (ListStore, TextStore) or len(slot.authors) != 1:
        return type(slot) is SetStore
    ((index, author),) = slot.authors.items()
    if author.has_gaps or [*author.runs()] != [(author.last, author.count, 1)]:
        return False
    if path is not None:
        found.append(Insertion(path, slot.kind, names.names[index], author.last, author.count))
    return all(_add_objects(found, names, None, item) for _, item in slot.inside())
