"""Transactions: several writes become one change, or none."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from crdt.core.causal import Op, Store
from crdt.core.clock import ONE
from crdt.core.errors import TransactionOpen
from crdt.core.marks import subject_of
from crdt.core.path import Route, Step, as_steps, as_wire
from crdt.core.slots import Slot, copy_slot
from crdt.types.map import Delete
from crdt.types.register import RegisterStore, Write, Written

if TYPE_CHECKING:
    from crdt.engine.writer import DocumentWriter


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

    __slots__ = (
        "_doc", "_grown", "_must_prune", "_ops", "_places", "_savepoint", "_stamp", "_undo", "_weak", "_weak_stamp",
        "upcoming",
    )  # fmt: skip

    def __init__(self, doc: DocumentWriter, weak_stamp: int | None = None) -> None:
        self._doc = doc
        self._weak_stamp = weak_stamp  # for the writes of the innermost block
        self._weak: list[_WeakWrite] = []  # those whose timestamp is not that of the change
        self._ops: list[Op] = []
        self._undo: list[Any] = []  # what to restore, and how it was, in turns: no function for each, nor a tuple
        self._grown: Store | None = None  # what the latest operation only added to
        self._places: list[tuple[Step, ...]] = []  # what was written at
        self._must_prune = False  # whether an object at one of those places may be empty now
        self.upcoming = self._stamp = 0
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
        if doc._unread is not None:
            doc._fill_events()
        self.upcoming = doc._clock[doc.index] + 1
        self._stamp = doc.hlc.tick() if self._weak_stamp is None else self._weak_stamp
        if doc._names:
            doc._names, doc._refs = {}, []
        doc._transaction = self

    def write(self, op: Op, store: Any = None) -> None:
        """Perform a checked operation, and note how to undo it. ``store`` is its object, if the caller has it."""
        doc = self._doc
        steps = (op.path,) if type(op.path) is str else as_steps(op.path, [doc.actor, *doc._names])
        self._places.append(steps)
        dot = self.upcoming * ONE + doc.index
        if store is None and type(op) is Delete:
            store = doc.holders(steps)[-1]
            self._remember_deleted(store.children, steps[-1])
        else:
            if store is None:
                assert op.store is not None
                store = doc.holders(steps)[-1].open(steps[-1], op.store)
            grown = store if op.adds else None
            if grown is None or grown is not self._grown:
                self._undo += (store, store.memento(op, dot, doc._refs))
                self._grown = grown
        self._ops.append(op)
        self.upcoming += 1
        stamp = self._stamp
        if self._weak_stamp is not None and self._weak_stamp != stamp and type(op) is Write:
            stamp = self._weak_stamp
            self._weak.append(_WeakWrite(steps, (dot, stamp, op.value)))
        if op.perform(store, dot, doc._refs, stamp):
            self._must_prune = True
        if type(steps) is Route:
            doc.settle(steps, False)
            self._must_prune = True
        if doc.stale.indexes:
            doc.stale.invalidate(subject_of(steps))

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
        self._must_prune = True
        self.upcoming -= len(self._ops) - savepoint.ops_count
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

    def __exit__(self, kind: type[BaseException] | None, error: object = None, traceback: object = None) -> None:
        if (savepoint := self._savepoint) is not None:
            self._savepoint = None
            savepoint.outer._weak_stamp = savepoint.weak_stamp
            if kind is not None:
                savepoint.outer._roll_back_to(savepoint)
            return
        doc, ops = self._doc, self._ops
        if kind is not None or not ops:
            self._roll_back()
            return
        try:
            change = doc._change(tuple(ops), self.upcoming - len(ops), self._stamp)
            doc._require_fit(change)  # the change keeps the bytes that this encodes
        except BaseException:
            self._roll_back()
            raise
        doc._transaction = None
        if self._must_prune:
            self._prune()
        try:
            doc._commit(change)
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

    def _remember_deleted(self, children: dict[Any, Slot], key: Step) -> None:
        self._grown = None
        # The copy is reset and goes on living; the original waits, untouched, for the undo of what came before.
        slot = children[key]
        children[key] = copy_slot(slot)
        self._undo += (_Place(children, key), slot)


class _Place:
    """Where something was deleted."""

    __slots__ = ("_children", "_key")

    def __init__(self, children: dict[Any, Slot], key: Step) -> None:
        self._children, self._key = children, key

    def restore(self, slot: Slot) -> None:
        """Put back what was there."""
        self._children[self._key] = slot
