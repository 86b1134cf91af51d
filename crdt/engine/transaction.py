"""Transactions: several writes become one change, or none."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import TYPE_CHECKING, Any

from crdt.core.causal import Op, Store
from crdt.core.clock import INDEX_BITS, Dot
from crdt.core.path import Route, Step, as_steps
from crdt.core.slots import Slot, copy_slot
from crdt.types.map import Delete

if TYPE_CHECKING:
    from crdt.engine.writer import Writer


class Transaction:
    """The context manager that ``Document.transaction`` returns. Its writes become one change, or are all undone.

    Internal: ``upcoming``, ``write``, ``part``.
    """

    __slots__ = ("_doc", "_grown", "_ops", "_places", "_seq", "_stamp", "_undo")

    def __init__(self, doc: Writer) -> None:
        self._doc = doc
        self._ops: list[Op] = []
        self._undo: list[Any] = []  # what to restore, and how it was, in turns: no function for each, nor a tuple
        self._grown: Store | None = None  # what the latest operation only added to
        self._places: dict[tuple[Step, ...], None] = {}  # what was written at
        self._seq = self._stamp = 0

    def __enter__(self) -> None:
        doc = self._doc
        doc._settled()
        if doc.guard is not None:
            doc.guard()
        if doc._root.closed:
            doc.require_open()
        doc._tell()
        self._seq = doc._clock[doc.index] + 1
        self._stamp = doc.hlc.tick()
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
        if op.path.__class__ is Route:
            op.path = doc.spelled(op.path)
        dot = self._seq + len(self._ops) << INDEX_BITS | doc.index
        self._remember(op, dot)
        self._ops.append(op)
        doc._perform(op, dot, doc._refs, self._stamp)

    @contextmanager
    def part(self) -> Iterator[None]:
        """Writes of which all are made, or none when they raise; what came before them stays either way."""
        doc, before, undone = self._doc, len(self._ops), len(self._undo)
        names, places = len(doc._refs), self._places
        self._grown, self._places = None, {}
        try:
            yield
        except BaseException:
            self._take_back(undone)
            del self._ops[before:], doc._refs[names:]
            doc._names = dict(list(doc._names.items())[:names])
            for steps in self._places:
                doc.settle(steps, False)
            raise
        finally:
            self._places = {**places, **self._places}

    def _take_back(self, kept: int) -> None:
        """Undo all operations but the first ones."""
        while len(self._undo) > kept:
            memento = self._undo.pop()
            self._undo.pop().restore(memento)
        self._grown = None

    def __exit__(self, kind: type[BaseException] | None, *rest: BaseException | TracebackType | None) -> None:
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
        if ops:
            doc._commit(ops, self._seq, self._stamp)

    def _roll_back(self) -> None:
        self._take_back(0)
        self._doc._transaction = None
        self._doc._names, self._doc._refs = {}, []
        self._prune()

    def _prune(self) -> None:
        """While it was open nothing was forgotten, so that it could be taken back. Elements of lists show by what is in
        them now."""
        for steps in self._places:
            self._doc.settle(steps, True)

    def _remember(self, op: Op, dot: Dot) -> None:
        """Note how to take ``op`` back; later ones are taken back before it."""
        doc, path = self._doc, op.path
        parent: Any = doc._root
        steps: tuple[Step, ...] = (path,) if type(path) is str else as_steps(path, [doc.actor, *doc._names])
        if len(steps) > 1:
            parent = doc.holders(steps)[-1]
        key = steps[-1]
        self._places[steps] = None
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
