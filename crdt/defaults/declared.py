"""Writes defaults, and keeps a replaced or deleted one from coming back.

A deletion leaves no tombstone, so a deleted default looks like one that was never declared. Only its mark, a hidden
metadata register, distinguishes the two.
"""

from collections.abc import Container, Iterator
from contextlib import suppress
from typing import Any

import msgspec

from gossamer.crdt.core.causal import dots_of
from gossamer.crdt.core.clock import INDEX_MASK
from gossamer.crdt.core.errors import InvalidValue, TypeClash
from gossamer.crdt.core.hlc import DEFAULT_STAMP, RESTORED_STAMP
from gossamer.crdt.core.marks import RECORDS, TABLE_MARKS
from gossamer.crdt.core.path import as_wire
from gossamer.crdt.core.value import DEPTH_MAX, Value, check_key, pack, unpack
from gossamer.crdt.defaults.copies import VOID, add_copy
from gossamer.crdt.defaults.marks import Keys, mark_of, shown_at, withdraw
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.types.flag import Flag
from gossamer.crdt.types.handle import HANDLES
from gossamer.crdt.types.map import Delete, MapStore, delete
from gossamer.crdt.types.placeholders import EMPTY, stands_for
from gossamer.crdt.types.register import RegisterStore, assign
from gossamer.crdt.types.remove_wins_set import PutConcealed, StrictSetStore


class Declared(msgspec.Struct, array_like=True):
    """The mark of a default: a hidden register that records its path, and whether it was replaced or deleted.

    A declaration writes it with the lowest timestamp, and a replacement with an ordinary one. So ``is_replaced`` stays
    true if an outdated replica declares the default again.
    """

    path: tuple[str, ...]
    is_replaced: bool


def declare(doc: DocumentWriter, values: dict[str, Value], records: Container[Keys]) -> None:
    """Write the defaults that have no mark yet. Raises ``InvalidValue`` before anything changes.

    A dict is split into one default for each leaf. ``records`` has the paths of the records of tables, whose fields are
    not split further: a dict in one may get new random keys at each start, and each would be a new default.
    """
    doc._require_committed()  # a transaction has one timestamp, which is not that of a default
    leaves = [(path, value) for path, value in _leaves(values, (), records) if not _is_declared(doc, path)]
    if not leaves:
        return
    groups: dict[Keys, list[tuple[Keys, Value]]] = {}
    for path, value in leaves:
        groups.setdefault(path[:2], []).append((path, value))
    with doc.bulk():
        for fields in groups.values():  # one change for each, so that the record of a table arrives whole
            with doc.weakly(DEFAULT_STAMP):
                for path, value in fields:
                    _declare_leaf(doc, path, value)


def mark_declared(doc: DocumentWriter, path: Keys) -> None:
    """Keep later declarations from writing ``path``, so that a default that an export lacks stays deleted."""
    if not _is_declared(doc, path):
        with doc.weakly(DEFAULT_STAMP):
            assign(doc, mark_of(path, "declared"), [list(path), False])


def would_declare(doc: DocumentWriter, path: Keys) -> bool:
    """Whether ``declare`` would store a value for the leaf at ``path``."""
    return not _is_declared(doc, path) and _is_vacant(doc, path)


def _is_vacant(doc: DocumentWriter, path: Keys) -> bool:
    return shown_at(doc, path) is None and not _is_overwritten(doc, path)


def _is_declared(doc: DocumentWriter, path: Keys) -> bool:
    return shown_at(doc, mark_of(path, "declared")) is not None


def _leaves(values: dict[str, Value], above: Keys, records: Container[Keys]) -> Iterator[tuple[Keys, Value]]:
    for key, value in values.items():
        path = (*above, check_key(key))
        try:
            if type(value) is dict and value and len(path) < DEPTH_MAX and above not in records:
                yield from _leaves(value, path, records)
            else:
                pack(value)
                yield path, value
        except InvalidValue as wrong:
            wrong.below(key)
            raise


def _declare_leaf(doc: DocumentWriter, path: Keys, value: Value) -> None:
    with suppress(TypeClash):  # another version has declared a default of another shape above it, which stays
        if _is_vacant(doc, path):
            assign(doc, as_wire(path), value)
        assign(doc, mark_of(path, "declared"), [list(path), False])


def _is_overwritten(doc: DocumentWriter, path: Keys) -> bool:
    """Whether something that contains ``path`` was written as a whole: a record of a table, or a plain value."""
    if len(path) > 1 and shown_at(doc, (TABLE_MARKS + path[0], RECORDS, path[1])) is not None:
        return True
    for depth in range(1, len(path)):
        parent = doc.find(path[: depth - 1], MapStore)
        for store in () if parent is None else parent.live(path[depth - 1]):
            is_map = type(store) is MapStore or stands_for(store, "map", path[:depth], doc.actors)
            if not is_map and not store.is_default():
                return True
    return False


def reconcile(doc: DocumentWriter, mark: Declared, is_local: bool) -> None:
    """If the default was replaced, record that, and remove any concurrent declaration that has brought it back."""
    path = mark.path
    shown = shown_at(doc, path)
    shows_default = shown is not None and shown.is_default()
    is_replaced = mark.is_replaced or not shows_default or _is_overwritten(doc, path)
    if is_replaced and shows_default and not _is_restored(doc, path):
        _delete_default(doc, path)
    if is_replaced and not mark.is_replaced:
        assign(doc, mark_of(path, "declared"), [list(path), True])
    if is_replaced and shown_at(doc, mark_of(path, "copies")) is None:
        _settle_without_copy(doc, path, is_local)
    # Otherwise a register would keep one concurrent write for each run of a script that declares the default.
    _withdraw_if_lost(doc, path)
    _withdraw_if_lost(doc, mark_of(path, "declared"))


def _delete_default(doc: DocumentWriter, path: Keys) -> None:
    """Delete the default at ``path``, but keep the tombstones of a remove-wins set or flag at the same path.

    They must still win over concurrent additions. A delete removes all of this actor's, so those are written again.
    """
    stores = [store for store in doc.find(path[:-1], MapStore).at(path[-1]) if isinstance(store, StrictSetStore)]
    if not stores:
        delete(doc, path)
        return
    own = [
        (store.kind, raw)
        for store in stores
        for raw, cell in sorted(store.removed.items())
        if any(dot & INDEX_MASK == doc.index for dot in dots_of(cell))
    ]
    own_digests = [
        digest
        for store in stores
        for digest, cell in sorted(store.concealed.items())
        if any(dot & INDEX_MASK == doc.index for dot in dots_of(cell))
    ]
    with doc.together():
        doc.write(Delete(as_wire(path), doc.seen(shown_at(doc, path).dots()), []))
        for kind, raw in own:
            handle: Any = HANDLES[kind](doc, path)
            if isinstance(handle, Flag):
                handle.disable()
            else:
                handle.discard(unpack(raw))
        for digest in own_digests:
            doc.write(PutConcealed(as_wire(path), digest), True)


def _settle_without_copy(doc: DocumentWriter, path: Keys, is_local: bool) -> None:
    """Prepare for a concurrent expansion of a default that was replaced or deleted without being expanded.

    The mark "copies" normally becomes ``VOID``, so that a copy that arrives later is removed. But if the default was
    restored from an export and concurrent edits hide it, its value is added to their object as a copy.
    """
    shown = shown_at(doc, path)
    register = doc.find(path, RegisterStore)
    if register is not None and register.is_live() and (register is shown or not register.is_default()):
        return
    if shown is not None and shown.kind != "map" and _is_restored(doc, path):  # it has only concurrent edits
        value = register.value(doc.actors)
        if value and type(value) is type(EMPTY.get(shown.kind)):
            add_copy(doc, path, shown.kind, value)
            return
    if is_local:  # a replica that is catching up would void the copies that it has yet to receive
        assign(doc, mark_of(path, "copies"), VOID)


def _is_restored(doc: DocumentWriter, path: Keys) -> bool:
    """Whether a restore has brought the default back on purpose, and no concurrent edit has expanded it."""
    store = doc.find(path, RegisterStore)
    has_stamp = store is not None and any(stamp == RESTORED_STAMP for _, stamp, _ in store.writes)
    return has_stamp and shown_at(doc, mark_of(path, "copies")) is None


def _withdraw_if_lost(doc: DocumentWriter, path: Keys) -> None:
    """Withdraw this actor's declaration at ``path`` if another write hides it."""
    store = doc.find(path, RegisterStore)
    if store is None:
        return
    has_declared = any(dot & INDEX_MASK == doc.index and stamp == DEFAULT_STAMP for dot, stamp, _ in store.writes)
    if has_declared and (shown_at(doc, path) is not store or store.author(doc.actors) != doc.actor):
        withdraw(doc, path)
