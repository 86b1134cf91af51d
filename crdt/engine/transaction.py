"""Collects the writes of a block, to commit them as one change or to undo them all."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from gossamer.crdt.core.causal import Op, Store
from gossamer.crdt.core.clock import ONE
from gossamer.crdt.core.errors import TransactionOpen
from gossamer.crdt.core.hlc import WEAK_STAMPS
from gossamer.crdt.core.marks import CHANGED, PARTS, RECORDS, TABLE_MARKS, subject_of
from gossamer.crdt.core.path import (
    Route,
    Step,
    as_steps,
    as_wire,
)
from gossamer.crdt.core.slots import Slot, copy_slot
from gossamer.crdt.engine.change import Change
from gossamer.crdt.engine.creations import Creations
from gossamer.crdt.engine.entry_undo import FormerEntries, ReplacedEntries
from gossamer.crdt.engine.parts import Parts, combined, joined
from gossamer.crdt.types.map import Delete
from gossamer.crdt.types.register import RegisterStore, Write, Written

if TYPE_CHECKING:
    from gossamer.crdt.engine.writer import DocumentWriter

PARTS_OPS_MIN = 1024  # a smaller transaction gains little from ``Parts``
OPS_UNCHECKED = 4096  # a transaction checks its size at this many operations, and then whenever they have doubled


class _Savepoint(NamedTuple):
    """The state of the outermost transaction when a nested one began."""

    outer: Transaction
    upcoming: int
    writes_count: int
    undo_count: int
    names_count: int
    paths_count: int
    weak_stamp: int | None


class _WeakWrite(NamedTuple):
    path: tuple[Step, ...]
    written: Written


class Transaction:
    """The context manager that ``Document.transaction`` returns. Its writes become one change, or are all undone.

    Internal: ``upcoming``, ``write``, ``note_entries``, ``check_size``, ``has_plain_stamp``, ``before_commit``.
    """

    __slots__ = (
        "_checks", "_doc", "_grown", "_may_be_large", "_must_prune", "_next_check", "_ops", "_paths", "_savepoint",
        "_stamp", "_tables", "_undo", "_weak", "_weak_stamp", "upcoming",
    )  # fmt: skip

    def __init__(self, doc: DocumentWriter, weak_stamp: int | None = None, may_be_large: bool = False) -> None:
        self._doc = doc
        self._may_be_large = may_be_large  # only a program's transaction, and not a single write of several operations
        self._weak_stamp = weak_stamp  # for the writes of the innermost block
        self._weak: list[_WeakWrite] = []  # the writes whose timestamp is not that of the change
        self._ops: list[Op | Creations] = []
        self._tables: tuple[str, ...] = ()  # the keys of those in which ``note_entries`` has noted writes
        self._next_check = OPS_UNCHECKED  # the number of operations at which it checks its size
        self._checks: tuple[Callable[[], None], ...] = ()
        self._undo: list[Any] = []  # objects and their mementos, alternating, which saves a tuple for each write
        self._grown: Store | None = None  # the object of the latest operation, if that only added (``Op.adds``)
        self._paths: list[tuple[Step, ...]] = []  # the paths of all writes, including those that were undone
        self._must_prune = False  # whether an object on one of those paths may be empty now
        self.upcoming = 0  # the sequence number of the next operation
        self._stamp = 0  # timestamp of the change
        self._savepoint: _Savepoint | None = None  # if it is nested. Its writes then go to the outermost one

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
        if self._paths or self._tables:  # it is used again, and must not commit or undo its earlier block's writes
            self._checks = ()
            self._weak = []
            self._ops = []
            self._tables = ()
            self._next_check = OPS_UNCHECKED
            self._undo = []
            self._grown = None
            self._paths = []
        self.upcoming = doc._clock[doc.index] + 1
        self._stamp = doc.hlc.tick() if self._weak_stamp is None else self._weak_stamp
        if doc._names:
            doc._clear_refs()
        doc._transaction = self

    def write(self, op: Op, store: Any = None) -> None:
        """Perform a checked operation, and note how to undo it. ``store`` is its object, if the caller has it."""
        doc = self._doc
        self.check_size()
        steps = (op.path,) if type(op.path) is str else as_steps(op.path, [doc.actor, *doc._names])
        self._paths.append(steps)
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

    def note_entries(self, key: str, ids: Sequence[str], ops: Creations | list[Op], former: FormerEntries) -> None:
        """Add operations that the caller has performed after ``begin_change``, by replacing these records whole."""
        stale = self._doc.stale
        self._undo += (ReplacedEntries(stale, key, ids), former)
        self._grown = None
        if isinstance(ops, list):
            self._ops += ops
        else:
            self._ops.append(ops)
        self.upcoming += len(ops)
        if key not in self._tables:
            self._tables += (key,)
        stale.invalidate_records(key, ids)

    @property
    def has_plain_stamp(self) -> bool:
        """Whether the writes of the innermost block get the change's timestamp, and that is none of the fixed ones."""
        return self._weak_stamp is None or (self._weak_stamp == self._stamp and self._stamp not in WEAK_STAMPS)

    def check_size(self) -> None:
        """Raise ``ChangeTooLarge`` early, so that an endless loop of writes does not use up the memory."""
        doc = self._doc
        count = self.upcoming - doc._clock[doc.index] - 1
        if count >= self._next_check:
            doc._require_fit(self._change(), self._may_be_large)
            self._next_check = 2 * count

    def _change(self) -> Change:
        doc = self._doc
        ops: Sequence[Any] = tuple(self._ops)
        if self._tables and Creations in map(type, ops):
            ops = combined(joined(ops))
            if not doc.may_pack or (type(ops) is Parts and len(ops) < PARTS_OPS_MIN):
                ops = tuple(ops)
        return doc._change(ops, doc._clock[doc.index] + 1, self._stamp)

    def before_commit(self, check: Callable[[], None]) -> None:
        """Call ``check`` after the last write. If it raises, all writes are undone."""
        self._checks += (check,)

    def _save(self) -> _Savepoint:
        self._grown = None  # the next write needs an undo entry of its own
        counts = len(self._ops), len(self._undo), len(self._doc._refs), len(self._paths)
        return _Savepoint(self, self.upcoming, *counts, self._weak_stamp)

    def _roll_back_to(self, savepoint: _Savepoint) -> None:
        """Undo the writes since ``savepoint``."""
        doc = self._doc
        if doc._transaction is not self:
            return  # it was aborted as a whole, and the document may be in another transaction by now
        self._undo_to(savepoint.undo_count)
        self._must_prune = True
        self.upcoming = savepoint.upcoming
        del self._ops[savepoint.writes_count :]
        del doc._refs[savepoint.names_count :]
        doc._names = dict(list(doc._names.items())[: savepoint.names_count])
        for steps in dict.fromkeys(self._paths[savepoint.paths_count :]):
            doc.settle(steps, False)
            doc.stale.invalidate(subject_of(steps))

    def _undo_to(self, length: int) -> None:
        """Undo the latest operations, until the undo log has this length."""
        self._doc._undos += len(self._undo) > length
        while len(self._undo) > length:
            memento = self._undo.pop()
            store = self._undo.pop()
            store.restore(memento)
        self._grown = None

    def __exit__(self, kind: type[BaseException] | None, error: object = None, traceback: object = None) -> None:
        savepoint = self._savepoint
        if savepoint is not None:
            self._savepoint = None
            savepoint.outer._weak_stamp = savepoint.weak_stamp
            if kind is not None:
                savepoint.outer._roll_back_to(savepoint)
            return
        doc = self._doc
        if kind is not None or not self._ops:
            self._roll_back()
            return
        try:
            for check in self._checks:
                check()
            change = self._change()
            doc._require_fit(change, self._may_be_large)  # the change keeps the bytes that this encodes
        except BaseException:
            self._roll_back()
            raise
        doc._transaction = None
        if self._must_prune:
            self._prune()
        else:
            self._prune_tables()
        try:
            doc._commit(change)
        finally:
            if self._weak:
                self._repeat_weak_writes()

    def _repeat_weak_writes(self) -> None:
        """Write each weak value of this transaction again, as a change of its own with the weak timestamp.

        A change has only one timestamp, so other replicas apply these writes with that of the transaction. The second
        write replaces the first, and all replicas then have the same timestamp.
        """
        doc = self._doc
        guard = doc.guard
        doc.guard = None  # the guard has admitted the transaction, and must not reject the writes that complete it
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
        self._undo_to(0)
        self._doc._transaction = None
        self._doc._clear_refs()
        self._prune()
        for steps in self._paths:
            self._doc.stale.invalidate(subject_of(steps))

    def _prune(self) -> None:
        """Discard the objects that have become empty. Until the end they had to stay, since mementos refer to them."""
        for steps in dict.fromkeys(self._paths):
            self._doc.settle(steps, True)
        self._prune_tables()

    def _prune_tables(self) -> None:
        for key in self._tables:
            self._doc.settle((key,), True)
            for section in (RECORDS, PARTS, CHANGED):
                self._doc.settle((TABLE_MARKS + key, section), True)

    def _remember_deleted(self, children: dict[Any, Slot], key: Step) -> None:
        self._grown = None
        # The deletion works on a copy. Earlier mementos refer to the original, so that is what an undo puts back.
        slot = children[key]
        children[key] = copy_slot(slot)
        self._undo += (_DeletedKey(children, key), slot)


class _DeletedKey:
    """Takes the place of an object in the undo log. Its memento is the deleted slot."""

    __slots__ = ("_children", "_key")

    def __init__(self, children: dict[Any, Slot], key: Step) -> None:
        self._children = children
        self._key = key

    def restore(self, slot: Slot) -> None:
        self._children[self._key] = slot
