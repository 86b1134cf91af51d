"""Marks that tell apart the rows which one key of a declared table has had. ``declared_merges`` decides by them.

The first row with a key has the generation 0, and needs no mark. Each insert after a delete counts one up, like the
causal length of Yu and Rostad (2020). A row that a migration puts back unchanged is not inserted again
(``declared.commit``). From the generation 1 on:

- ``parts/ID/generation`` is written with each creation and each tombstone of the row. It is a ``Generation``.
- ``parts/ID/update:…`` is written with each update of a cell, and lists the generations that its author has seen.

In any generation, ``parts/ID/follows:…`` is written with a cell that a migration puts in place of an update. It is a
``Followed``.

A register has at most one write of each actor. So a mark belongs to the write of the same actor that it accompanies,
and whatever replaces one of them replaces both. Only ``follows`` can outlast its write, and an ordinary one ignores it.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Annotated, NamedTuple

import msgspec

from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.marks import PARTS, RECORDS, TABLE_MARKS, key_for
from gossamer.crdt.core.rows import PACKED_NONE, row_values
from gossamer.crdt.core.value import pack
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables.declared_names import has_generations
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.register import RegisterStore, assign

GENERATION = "generation"
FIRST = 0
GENERATION_MAX = 1 << 62  # so that counting up from a forged mark cannot overflow
MARKS_CACHED = 256  # most rows of a table have the same marks

_UPDATE = "update"
_FOLLOWS = "follows"


class Generation(NamedTuple):
    """The mark of a creation. That of a tombstone has only a ``number``.

    ``width`` is the number of cells that it has written, or 0. Only a further column can have nothing but an update of
    an earlier row. So a row without one is quick to read.

    It ``is_unshared`` if its machine knew no other one. It then follows only that machine's own rows, and must not pass
    for the successor of those that users have elsewhere.

    It ``follows_user`` if a migration has written it in place of a row that a user has inserted.
    """

    number: Annotated[int, msgspec.Meta(ge=FIRST, le=GENERATION_MAX)]
    width: int = 0
    is_unshared: bool = False
    follows_user: bool = False


class Followed(NamedTuple):
    """The past of a cell that a migration has written.

    ``user_stamp`` is the timestamp of the last update by a user, or 0. ``migrations`` have updated it since.
    """

    user_stamp: int = 0
    migrations: Annotated[int, msgspec.Meta(ge=0, le=GENERATION_MAX)] = 0


_UNMARKED = Generation(FIRST)
_decode_generation = msgspec.msgpack.Decoder(Generation).decode
_decode_numbers = msgspec.msgpack.Decoder(list[int]).decode
_decode_followed = msgspec.msgpack.Decoder(Followed).decode


class GenerationMarks:
    """Reads the marks of one row from ``entry``, which is ``parts/ID``. A malformed one counts as missing."""

    __slots__ = ("_by_actor", "_entry")

    def __init__(self, entry: MapStore | None) -> None:
        self._entry = entry
        self._by_actor = {actor: _generation_in(raw) for actor, raw in self._writes(GENERATION)}

    def _writes(self, key: str) -> Iterable[tuple[int, bytes]]:
        mark = None if self._entry is None else self._entry.child(key, RegisterStore)
        return () if mark is None else ((dot & INDEX_MASK, raw) for dot, _, raw in mark.writes)

    @property
    def latest(self) -> Generation:
        return max(self._by_actor.values(), default=_UNMARKED)

    def of_mark(self, dot: Dot) -> Generation:
        """Return the generation of the creation or the tombstone that the actor of ``dot`` has written."""
        return self._by_actor.get(dot & INDEX_MASK, _UNMARKED)

    def of_update(self, column: str, dot: Dot) -> list[int]:
        return self._of_cell(_cell_key(_UPDATE, column), dot, _decode_numbers, [FIRST])

    def followed_by(self, column: str, dot: Dot) -> Followed:
        return self._of_cell(_cell_key(_FOLLOWS, column), dot, _decode_followed, Followed())

    def _of_cell[T](self, key: str, dot: Dot, decode: Callable[[bytes], T], default: T) -> T:
        for actor, raw in self._writes(key):
            if actor == dot & INDEX_MASK:
                with suppress(msgspec.DecodeError):
                    return decode(raw)
        return default


@lru_cache(MARKS_CACHED)
def _generation_in(raw: bytes) -> Generation:
    try:
        return _decode_generation(raw)
    except msgspec.DecodeError:
        return _UNMARKED


@lru_cache(MARKS_CACHED)
def _cell_key(kind: str, column: str) -> str:
    return f"{kind}:{key_for(column)}"


def generations_of(doc: DocumentWriter, key: str, ids: Sequence[str]) -> dict[str, Generation]:
    """Return the latest generation of each of these ids that was used again. It builds no object for most."""
    parts = doc.find((TABLE_MARKS + key, PARTS), MapStore) if has_generations(doc, key) else None
    if parts is None:
        return {}
    present = [*filter(parts.present(ids).__contains__, ids)]
    bodies = [None] * len(present) if parts.paged is None else parts.paged.all_encoded(present)
    latest = {
        id: _generation_in(pack(marks.get(GENERATION))) if marks else GenerationMarks(parts.child(id, MapStore)).latest
        for id, marks in zip(present, row_values(bodies), strict=True)
    }
    return {id: generation for id, generation in latest.items() if generation.number != FIRST}


def next_generations(doc: DocumentWriter, key: str, ids: Sequence[str]) -> dict[str, int]:
    """Return the generation that a new row would get, for each of these ids that has a row or a tombstone."""
    records = doc.find((TABLE_MARKS + key, RECORDS), MapStore) if has_generations(doc, key) else None
    used = [] if records is None else [*filter(records.present(ids).__contains__, ids)]
    latest = generations_of(doc, key, used) if used else {}
    return {id: latest.get(id, _UNMARKED).number + 1 for id in used}


def mark_generation(doc: DocumentWriter, key: str, id: str, generation: Generation) -> None:
    if generation.number != FIRST:
        assign(doc, (TABLE_MARKS + key, PARTS, id, GENERATION), [*generation])


def mark_updates(doc: DocumentWriter, key: str, id: str, first: int) -> None:
    """Mark the cells that this actor has written from its sequence number ``first`` on, if the key was used again."""
    generations = GenerationMarks(doc.find((TABLE_MARKS + key, PARTS, id), MapStore))
    mark = doc.find((TABLE_MARKS + key, RECORDS, id), RegisterStore)
    row = doc.find((key, id), MapStore)
    if generations.latest.number == FIRST or mark is None or row is None:
        return
    seen = sorted({generations.of_mark(dot).number for dot, _, raw in mark.writes if raw != PACKED_NONE})
    for column in sorted(row.children):
        cell = row.child(column, RegisterStore)
        for dot, _, _ in () if cell is None else cell.writes:
            if dot & INDEX_MASK == doc.index and dot >> INDEX_BITS >= first:
                assign(doc, (TABLE_MARKS + key, PARTS, id, _cell_key(_UPDATE, column)), seen)


def mark_followed(doc: DocumentWriter, key: str, id: str, cells: Mapping[str, Followed]) -> None:
    for column, followed in cells.items():
        if any(followed):
            assign(doc, (TABLE_MARKS + key, PARTS, id, _cell_key(_FOLLOWS, column)), [*followed])
