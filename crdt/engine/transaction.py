"""Transactions: several writes become one change, or none."""

from __future__ import annotations

from types import TracebackType
from typing import TYPE_CHECKING, Any, NamedTuple

from crdt.core.causal import Op, Store
from crdt.core.clock import INDEX_BITS, Dot
from crdt.core.errors import TransactionOpen
from crdt.core.marks import subject_of
from crdt.core.path import Route, Step, as_steps, as_wire
from crdt.core.slots import Slot, copy_slot
from crdt.types.map import Delete
from crdt.types.register import RegisterStore, Write, Written

if TYPE_CHECKING:
    from crdt.engine.writer import Writer


class _Savepoint(NamedTuple):
    """The state of the outermost transaction when a nested one began."""

    outer: Transaction
    ops_count: int
    undo_count: int
    names_count: int
    places_count: int
    weak_stamp: int | None


class _WeakWrite(NamedTuple):
    path: tuple[Step, ...]
    written: Written


class Transaction:
    """The context manager that ``Document.transaction`` returns. Its writes become one change, or are all undone.

    Internal: ``upcoming``, ``write``.
    """

    __slots__ = ("_doc", "_grown", "_ops", "_places", "_savepoint", "_seq", "_stamp", "_undo", "_weak", "_weak_stamp")

    def __init__(self, doc: Writer, weak_stamp: int | None = None) -> None:
        self._doc = doc
        self._weak_stamp = weak_stamp  # for the writes of the innermost block
        self._weak: list[_WeakWrite] = []  # those whose timestamp is not that of the change
        self._ops: list[Op] = []
        self._undo: list[Any] = []  # what to restore, and how it was, in turns: no function for each, nor a tuple
        self._grown: Store | None = None  # what the latest operation only added to
        self._places: list[tuple[Step, ...]] = []  # what was written at
        self._seq = self._stamp = 0
        self._savepoint: _Savepoint | None = None  # while it is open inside another one

    def __enter__(self) -> None:
        doc = self._doc
        if doc.on_access is not None:
            doc.on_access()
        if doc._transaction is not None:
            if doc._transaction is self or self._savepoint is not None:
                raise TransactionOpen("this transaction is already open: call `transaction()` for each block")
            self._savepoint = doc._transaction._save()
            if self._weak_stamp is not None:
                doc._transaction._weak_stamp = self._weak_stamp
            return
        if doc.guard is not None:
            doc.guard()
        if doc._root.closed:
            doc.require_open()
        doc._tell()
        self._seq = doc._clock[doc.index] + 1
        self._stamp = doc.hlc.tick() if self._weak_stamp is None else self._weak_stamp
        doc._names, doc._refs = {}, []
        doc._transaction = self

    @property
    def upcoming(self) -> int:
        return self._seq + len(self._ops)

    def write(self, op: Op) -> None:
        doc = self._doc
        if doc.check_op is not None:
            doc.check_op(op)
        if op.store is not None:
            doc.target(op.path, op.store)
        if doc.has_paged_maps or doc.before_write is not None:
            doc._prepare((op,))
        if op.path.__class__ is Route:
            op.path = doc.spelled(op.path)
        dot = self._seq + len(self._ops) << INDEX_BITS | doc.index
        self._remember(op, dot)
        self._ops.append(op)
        stamp = self._stamp
        if self._weak_stamp is not None and self._weak_stamp != stamp and type(op) is Write:
            stamp = self._weak_stamp
            self._weak.append(_WeakWrite(self._places[-1], (dot, stamp, op.value)))
        doc._perform(op, dot, doc._refs, stamp)
        if doc.stale.indexes:
            doc.stale.invalidate(subject_of(self._places[-1]))

    def _save(self) -> _Savepoint:
        self._grown = None  # the next write needs an undo entry of its own
        return _Savepoint(
            self, len(self._ops), len(self._undo), len(self._doc._refs), len(self._places), self._weak_stamp
        )

    def _roll_back_to(self, savepoint: _Savepoint) -> None:
        """Undo the writes since ``savepoint``."""
        doc = self._doc
        if doc._transaction is not self:
            return  # it was aborted as a whole, and the document may be in another transaction by now
        self._take_back(savepoint.undo_count)
        del self._ops[savepoint.ops_count :]
        del doc._refs[savepoint.names_count :]
        doc._names = dict(list(doc._names.items())[: savepoint.names_count])
        for steps in dict.fromkeys(self._places[savepoint.places_count :]):
            doc.settle(steps, False)
            doc.stale.invalidate(subject_of(steps))

    def _take_back(self, kept: int) -> None:
        """Undo all operations but the first ones."""
        while len(self._undo) > kept:
            memento = self._undo.pop()
            self._undo.pop().restore(memento)
        self._grown = None

    def __exit__(self, kind: type[BaseException] | None, *rest: BaseException | TracebackType | None) -> None:
        if (savepoint := self._savepoint) is not None:
            self._savepoint = None
            savepoint.outer._weak_stamp = savepoint.weak_stamp
            if kind is not None:
                savepoint.outer._roll_back_to(savepoint)
            return
        doc, ops = self._doc, self._ops
        try:
            if kind is None and ops:
                doc._require_fit(doc._change(ops, self._seq, 0, 1 << 62))  # no step is longer on the wire
        except BaseException:
            self._roll_back()
            raise
        if kind is not None:
            self._roll_back()
            return
        doc._transaction = None
        self._prune()
        try:
            if ops:
                doc._commit(ops, self._seq, self._stamp)
        finally:
            if self._weak:
                self._repeat_weak_writes()

    def _repeat_weak_writes(self) -> None:
        """A change has one timestamp, so other replicas took these for ordinary writes. Replace them there."""
        doc = self._doc
        guard = doc.guard
        doc.guard = None  # it has admitted the transaction, of which this is the end
        try:
            for path, written in self._weak:
                store = doc.find(path, RegisterStore)
                if store is not None and store.last == written:
                    _, stamp, raw = written
                    with doc.weakly(stamp):
                        doc.write(Write(as_wire(path), raw, ()))
        finally:
            doc.guard = guard

    def _roll_back(self) -> None:
        self._take_back(0)
        self._doc._transaction = None
        self._doc._names, self._doc._refs = {}, []
        self._prune()
        for steps in self._places:
            self._doc.stale.invalidate(subject_of(steps))

    def _prune(self) -> None:
        """While it was open nothing was forgotten, so that it could be taken back. Elements of lists show by what is in
        them now."""
        for steps in dict.fromkeys(self._places):
            self._doc.settle(steps, True)

    def _remember(self, op: Op, dot: Dot) -> None:
        """Note how to take ``op`` back; later ones are taken back before it."""
        doc, path = self._doc, op.path
        parent: Any = doc._root
        steps: tuple[Step, ...] = (path,) if type(path) is str else as_steps(path, [doc.actor, *doc._names])
        if len(steps) > 1:
            parent = doc.holders(steps)[-1]
        key = steps[-1]
        self._places.append(steps)
        if isinstance(op, Delete):
            self._grown = None
            # The copy is reset and goes on living; the original waits, untouched, for the undo of what came before.
            slot = parent.children[key]
            parent.children[key] = copy_slot(slot)
            self._undo += (_Place(parent.children, key), slot)
        else:
            assert op.store is not None
            store = parent.open(key, op.store)
            if op.adds and store is self._grown:
                return
            self._grown = store if op.adds else None
            self._undo += (store, store.memento(op, dot, doc._refs))


class _Place:
    """Where something was deleted."""

    __slots__ = ("_children", "_key")

    def __init__(self, children: dict[Any, Slot], key: Step) -> None:
        self._children, self._key = children, key

    def restore(self, slot: Slot) -> None:
        """Put back what was there."""
        self._children[self._key] = slot
