"""Repairs the defaults that the latest changes affect: merges duplicates, and removes defaults that have come back.

A replica that lacks some changes may declare a deleted default again, or expand one that another has expanded. Hidden
metadata registers (``marks``) reveal both cases, and ``engine.stale`` notes which groups of them to check. Repairs are
ordinary writes.
"""

from collections.abc import Iterator
from contextlib import suppress

import msgspec

from gossamer.crdt.core.errors import CrdtError
from gossamer.crdt.core.marks import DEFAULT_MARKS
from gossamer.crdt.core.value import DEPTH_MAX, sorted_keys
from gossamer.crdt.defaults import declared, duplicates
from gossamer.crdt.defaults.copies import copies_in, is_void, surplus
from gossamer.crdt.defaults.marks import Keys, Section, mark_of
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.objects import Map
from gossamer.crdt.types.register import RegisterStore


def reconcile(doc: DocumentWriter, is_local: bool) -> None:
    """Repair the stale defaults. If the document's guard raises, the next call continues with the remaining ones."""
    if is_local:  # a later call still has to record the program's removals
        doc.stale.defaults.update(dict.fromkeys(doc.stale.defaults, True))
    for group in sorted(doc.stale.defaults):
        with doc.together():
            # Marks come from other members, and one that makes no sense must not stop this replica.
            for place, mark in _marks(doc, group, "copies"):
                with suppress(msgspec.DecodeError, CrdtError), doc.together():
                    copies = copies_in(doc, mark)
                    if not copies or not _belongs_at(place, copies[0].path):
                        continue
                    if copies[0].kind == "counter":
                        duplicates.subtract(doc, surplus(doc, mark))
                    elif copies[0].kind == "map":
                        duplicates.merge_maps(doc, copies)
                    elif is_void(mark):
                        duplicates.discard(doc, copies)
                    else:
                        duplicates.merge(doc, copies, doc.stale.defaults[group])
            for place, mark in _marks(doc, group, "declared"):
                with suppress(msgspec.DecodeError, CrdtError):
                    default = _decode(mark.mark(doc.actors))
                    if _belongs_at(place, default.path):
                        declared.reconcile(doc, default, is_local)
        del doc.stale.defaults[group]


def declared_paths(doc: DocumentWriter) -> Iterator[Keys]:
    """Yield the paths of all defaults that have a mark, including replaced and deleted ones."""
    groups = [(key, inner) for key in Map(doc, (DEFAULT_MARKS,)) for inner in Map(doc, (DEFAULT_MARKS, key))]
    for group in groups:
        for place, mark in _marks(doc, group, "declared"):
            with suppress(msgspec.DecodeError):
                path = _decode(mark.mark(doc.actors)).path
                if _belongs_at(place, path):
                    yield path


def _marks(doc: DocumentWriter, group: Keys, section: Section) -> Iterator[tuple[Keys, RegisterStore]]:
    path = (DEFAULT_MARKS, *group, section)
    marks = doc.find(path, MapStore)
    for key in () if marks is None else sorted_keys(marks.children):
        mark = marks.shown(key)
        if type(mark) is RegisterStore:
            yield (*path, key), mark


def _belongs_at(place: Keys, path: Keys) -> bool:
    """Whether a mark that was found at ``place`` is really that of ``path``."""
    *_, section, _ = place
    return 0 < len(path) <= DEPTH_MAX and mark_of(path, section) == place


_decode = msgspec.msgpack.Decoder(declared.Declared).decode
