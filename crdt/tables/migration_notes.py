"""What the marks of the catalog tell about the authors of migrations, for ``declared_merges``.

- ``origins/ACTOR/N`` is an ``Origin``. An actor writes one before a migration or a change of the schema, unless its
  last one still holds. So its rows share a mark, and only the deletes in a table may need another. Such a mark never
  changes, and no replica gets a write without the marks before it.
- ``used/TABLE`` exists once the table has had other rows than the initial ones of a version or revision.
"""

from contextlib import suppress
from typing import NamedTuple

import msgspec

from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.marks import TABLE_MARKS, key_for
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables.declared_names import CATALOG
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.register import RegisterStore, assign

USED = (TABLE_MARKS + CATALOG, "used")

_ORIGINS = (TABLE_MARKS + CATALOG, "origins")


class Origin(NamedTuple):
    """``version`` is the ``user_version``. ``since`` is the timestamp of the actor's first such mark.

    A delete ``is_blind`` if its machine knows no other one, and puts no other rows into that table. A migration
    ``reads_user_rows`` if it changes or copies a table that has some.
    """

    version: int = 0
    is_blind: bool = False
    reads_user_rows: bool = False
    since: int = 0

    def yields_to(self, other: Origin) -> bool:
        """Whether a later machine has deleted only its own copy of what ``other`` has created."""
        return self.is_blind and self.since > other.since


_decode_origin = msgspec.msgpack.Decoder(Origin).decode


def origin_of(doc: DocumentWriter, dot: Dot) -> Origin:
    """Return the origin of the write with that dot. A malformed mark counts as missing."""
    actor = dot & INDEX_MASK
    origins = doc.find(_ORIGINS, MapStore)
    own = None if origins is None else origins.child(key_for(doc.actors.names[actor]), MapStore)
    marks = [] if own is None else [mark for mark in own.stores() if type(mark) is RegisterStore]
    earlier = [(at, raw) for mark in marks for at, _, raw in mark.writes if at & INDEX_MASK == actor and at < dot]
    if earlier:
        _, raw = max(earlier)
        with suppress(msgspec.DecodeError):
            return _decode_origin(raw)
    return Origin()


def note_origin(doc: DocumentWriter, origin: Origin) -> None:
    """Its ``since`` is ignored."""
    last = origin_of(doc, doc.upcoming << INDEX_BITS | doc.index)
    origin = origin._replace(since=last.since or doc.hlc.tick())
    if origin != last:
        assign(doc, (*_ORIGINS, key_for(doc.actor), str(doc.upcoming)), [*origin])


def has_mark(doc: DocumentWriter, section: tuple[str, str], key: str) -> bool:
    mark = doc.find((*section, key), RegisterStore)
    return mark is not None and mark.is_live()
