"""Tells under which ``PRAGMA user_version`` an actor has changed the schema, or written the rows of a migration.

Before such writes, the actor notes its version in ``versions/ACTOR/N`` among the marks of the catalog, unless its last
note has the same one. So a migration needs one mark for all its rows. A note never changes, and no replica gets a write
without the notes before it.
"""

from __future__ import annotations

from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.marks import TABLE_MARKS, key_for
from gossamer.crdt.core.value import unpack
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables.declared_names import CATALOG
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.register import RegisterStore, assign

_NOTES = (TABLE_MARKS + CATALOG, "versions")


def version_of(doc: DocumentWriter, dot: Dot) -> int:
    """Return the version for the write with that dot."""
    actor = dot & INDEX_MASK
    by_actor = doc.find(_NOTES, MapStore)
    notes = None if by_actor is None else by_actor.child(key_for(doc.actors.names[actor]), MapStore)
    registers = [] if notes is None else [note for note in notes.stores() if type(note) is RegisterStore]
    earlier = [
        write for note in registers for write in note.writes if write[0] & INDEX_MASK == actor and write[0] < dot
    ]
    version = unpack(max(earlier)[2]) if earlier else 0
    return version if type(version) is int else 0


def note_version(doc: DocumentWriter, version: int) -> None:
    if version != version_of(doc, doc.upcoming << INDEX_BITS | doc.index):
        assign(doc, (*_NOTES, key_for(doc.actor), str(doc.upcoming)), version)
