"""Looks at the defaults that the latest changes concern, and writes what keeps them right."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import msgspec

from crdt.core.errors import CrdtError
from crdt.core.marks import DEFAULT_MARKS
from crdt.core.value import DEPTH_MAX, sorted_keys
from crdt.defaults import declared, duplicates
from crdt.defaults.copies import copies_in, is_void, surplus
from crdt.defaults.marks import Keys, Section, mark_of
from crdt.engine.writer import DocumentWriter
from crdt.types.map import MapStore
from crdt.types.objects import Map
from crdt.types.register import RegisterStore


def reconcile(doc: DocumentWriter, is_local: bool) -> None:
    """Raises what the document's guard raises. The remaining defaults are then looked at by the next call."""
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
                    elif is_void(mark):
                        duplicates.discard(doc, copies)
                    else:
                        duplicates.merge(doc, copies)
            for place, mark in _marks(doc, group, "declared"):
                with suppress(msgspec.DecodeError, CrdtError):
                    default = _decode(mark.mark(doc.actors))
                    if _belongs_at(place, default.path):
                        declared.reconcile(doc, default, is_local)
        del doc.stale.defaults[group]


def declared_paths(doc: DocumentWriter) -> Iterator[Keys]:
    """The paths of all defaults that this replica has heard of, also the replaced and deleted ones."""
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
    return 0 < len(path) <= DEPTH_MAX and mark_of(path, place[-2]) == place


_decode = msgspec.msgpack.Decoder(declared.Declared).decode
