"""Turns local writes into changes: the entries of this document's log, which other replicas apply.

A write is performed at once, by the same ``Op.perform`` that will run on the other replicas. Outside a transaction it
is then committed as a change of its own. Inside one it goes into an undo log, and all are committed at the end.

A change lists its dependencies as a difference: only the actors that have advanced since this actor's previous change.
A whole vector clock in each change would grow with the number of writers.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final, cast
from weakref import ref as weakref

from gossamer.crdt.core.actors import check_actor
from gossamer.crdt.core.causal import Op, Store
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, ONE, SEQ_MAX, Dot
from gossamer.crdt.core.errors import ActorReused, ChangeTooLarge, CrdtError, InvalidValue, LogClosed, TransactionOpen
from gossamer.crdt.core.hlc import DEFAULT_STAMP, EXPANDED_STAMP, HLC_MAX, Hlc
from gossamer.crdt.core.marks import DEFAULT_MARKS, PARTS, RECORDS, TABLE_MARKS, subject_of
from gossamer.crdt.core.paged import Paged, Pager
from gossamer.crdt.core.path import (
    Name,
    Route,
    Step,
    WireStep,
    actors_of,
    as_keys,
    as_wire,
    is_deep,
    resolved,
)
from gossamer.crdt.engine.change import CHANGE_BYTES_MAX, LARGE_CHANGE_BYTES_MAX, Change, Item
from gossamer.crdt.engine.creations import Creations
from gossamer.crdt.engine.digest import Digest
from gossamer.crdt.engine.events import Conflict, Events, conflicts_under
from gossamer.crdt.engine.history import History
from gossamer.crdt.engine.retirement import Barrier, Retire
from gossamer.crdt.engine.stale import Stale
from gossamer.crdt.engine.transaction import Transaction
from gossamer.crdt.engine.tree import Tree
from gossamer.crdt.types.map import Delete, MapStore
from gossamer.crdt.types.register import RegisterStore, assign, is_weak

CAUSES_FEW = 32  # with more pending dependencies, ``bundle_causes`` writes a change. This many take 2 KB in a mesh
NAMES_UNCHECKED = 512  # a change with one value that refers to no more actors than this cannot be too large


class DocumentWriter(Tree):
    """The layer of a ``Document`` that writes. It implements ``Owner``, the interface that handles use.

    Internal: ``bundle_causes``, ``write``, ``seen``, ``refer``, ``upcoming``, ``together``, ``spelled``,
    ``require_open``, ``check_op``, ``weakly``, ``bulk``, ``stale``, ``reconcile``, ``version``,
    ``write_weakly``, ``has_emptied``, ``conflicts_below``, ``pager``, ``has_paged_maps``, ``before_write``,
    ``deleting``, ``is_deleting``, ``may_pack``, ``begin_change``, ``create_records``, ``end_creation``,
    ``has_removed_own_rows``, ``allows_large_changes``.
    """

    def __init__(
        self,
        actor: str,
        clock_ms: Callable[[], int] | None,
        on_change: Callable[[Change], None] | None,
        keep_history: bool,
    ) -> None:
        super().__init__()
        self.hlc: Final = Hlc(clock_ms)
        self.on_change = on_change
        self.guard: Callable[[], None] | None = None  # rejects a local change by raising
        self.is_deleting = False  # for the guard: the change that begins only deletes
        self.check_op: Callable[[Op], None] | None = None  # rejects a local operation by raising
        self.may_pack = False  # whether one change may create many records, as ``PackedCreations``
        self.allows_large_changes = False  # whether its owner can send a transaction of more than one frame's size
        self.actor_of: Callable[[str], str] = check_actor
        self._clock: list[int] = []  # the count of applied operations, by actor number
        self._history: History | None = History() if keep_history else None
        self._transaction: Transaction | None = None  # the outermost open one
        self._undos = 0  # how often writes were undone, after which their sequence numbers are used again
        self._digest: Digest | None = None  # a cache, from the first call of ``digest`` on
        self._searched: object = None  # identifies the state in which the last search for garbage began
        self.stale = Stale()
        self.pager = Pager(self.actors, self._clock)
        self.has_paged_maps = False
        # Called before a local or remote operation with the first two keys of its path (``subject_of``). The watches of
        # a table use it to save the old version of a record.
        self.before_write: Callable[[tuple[Any, ...]], None] | None = None
        self._begin_log(actor)
        # The events that ``apply`` has returned last. The reference is weak, so discarded ones are never computed.
        self._unread: weakref[Events] | None = None

    def _begin_log(self, actor: str) -> None:
        try:
            self.actor = check_actor(actor)
        except ValueError as error:
            raise InvalidValue(str(error)) from None
        self.index = self._intern(actor)  # the number of ``actor``
        self._news: dict[int, None] = {}  # the actors that the next local change must list as dependencies
        self._add_deps([index for index, count in enumerate(self._clock) if count])
        self._stamp = 0  # the timestamp of the previous local change; 0 if there is none or it is not known
        self._names: dict[str, int] = {}  # the reference of each actor that the change in progress refers to
        self._refs: list[int] = []  # the numbers of those actors, by reference

    def _clear_refs(self) -> None:
        self._names = {}
        self._refs = []

    def _fill_events(self) -> None:
        """Compute the events that a caller still holds. They read the document, so call this before it changes."""
        if self._unread is not None:
            events = self._unread()
            self._unread = None
            if events is not None:
                events.fill()

    def _add_deps(self, indices: Iterable[int]) -> None:
        """Let the next local change depend on all that was applied of these actors."""
        # A closed log is implied by the change that has closed it. Leaving it out keeps the first change of a new actor
        # from listing all actors that have ever written.
        closed = self._root.closed
        for index in indices:
            if index != self.index and self._clock[index] > closed.get(index, 0):
                self._news[index] = None

    def bundle_causes(self) -> None:
        """Write an empty change that others can depend on instead of many. Call it a moment after a write.

        If many actors have written concurrently, the next change of each would list them all. Only the one with the
        lowest name writes this change.
        """
        if len(self._news) > CAUSES_FEW and self.actor < min(map(self.actors.names.__getitem__, self._news)):
            self.write(Barrier("", False))

    def transaction(self) -> Transaction:
        """Return a context manager whose writes become one change at the end of the block.

        The writes are visible at once. An exception undoes all of them. The block must not contain an ``await``.

        Transactions nest. An exception that leaves an inner block undoes only the writes of that block, and nothing is
        committed before the outermost block ends.
        """
        return Transaction(self, may_be_large=self.allows_large_changes)

    def write(self, op: Op, checked: bool = False, found: Any = None) -> None:
        if self.on_access is not None:
            self.on_access()
        transaction = self._transaction
        if self._unread is not None:
            self._fill_events()
        try:
            if self.guard is not None and transaction is None:  # a transaction asks once, when it begins
                self.guard()
            if self.check_op is not None:
                self.check_op(op)
            if self._root.closed:
                self.require_open()
            if not checked and op.store is not None:
                found = self.target(op.path, op.store)
            if self.has_paged_maps or self.before_write is not None:
                self._prepare((op,))
                found = None  # it may be a temporary copy from a paged map
            if type(op.path) is Route:
                op.path = self.spelled(op.path)
                found = None  # the lists on its path must be settled too
            if transaction is not None:
                transaction.write(op, found)
                return
            seq = self._clock[self.index] + 1
            if op.store is None or len(self._names) > NAMES_UNCHECKED:
                # There is no undo outside a transaction, so check the size first, with the longest timestamp.
                self._require_fit(self._change((op,), seq, HLC_MAX))
        except BaseException:
            if transaction is None:
                self._clear_refs()
            raise
        stamp = self.hlc.tick()
        if found is None:
            self._perform(op, seq * ONE + self.index, self._refs, stamp)
        elif op.perform(found, seq * ONE + self.index, self._refs, stamp):
            self.settle(as_keys(op.path), True)
        self._commit(self._change((op,), seq, stamp))

    def begin_change(self, key: str, ids: Iterable[str]) -> tuple[int, int]:
        """Call the hooks of ``write``, for operations on these records that the caller performs itself.

        Returns their first sequence number and their timestamp. If this raises, nothing has changed.
        """
        transaction = self._transaction
        if transaction is not None:
            transaction.check_size()
            self._announce(key, ids)
            return transaction.upcoming, transaction._stamp
        self._fill_events()
        if self.guard is not None:
            self.guard()
        if self._root.closed:
            self.require_open()
        self._announce(key, ids)
        self._clear_refs()
        return self._clock[self.index] + 1, self.hlc.tick()

    def create_records(self, creations: Creations) -> None:
        """Write records whose ids have no entry and no mark. Outside a transaction, they must fit one change."""
        key = creations.packed.table
        ids = creations.packed.ids
        seq, stamp = self.begin_change(key, ids)
        creations.perform(self._root, seq << INDEX_BITS | self.index, stamp)
        self.end_creation(key, ids, creations, seq, stamp)

    def end_creation(self, key: str, ids: Sequence[str], ops: Creations | list[Op], seq: int, stamp: int) -> None:
        """After ``begin_change``: commit operations that have created records, or add them to the open transaction."""
        if self._transaction is None:
            self._commit(self._change(ops if self.may_pack else [*ops], seq, stamp))
            return
        marks = self._root.child(TABLE_MARKS + key, MapStore)
        maps = (self._root.child(key, MapStore), marks.child(RECORDS, MapStore), marks.child(PARTS, MapStore))
        absent = [None] * len(ids)
        self._transaction.note_entries(key, ids, ops, [(store, absent) for store in maps if store is not None])

    def _announce(self, key: str, ids: Iterable[str]) -> None:
        for id in ids:
            if self.before_write is None:  # a call may remove it
                return
            self.before_write((key, id))

    def seen(self, dots: Iterable[Dot]) -> tuple[int, ...]:
        if self._transaction is None and self._names:
            self._clear_refs()  # left by an operation that was never written
        own = self.index
        flat: list[int] = []
        for dot in dots:
            index = dot & INDEX_MASK
            if index != own:
                flat += (self.refer(self.actors.names[index]), dot >> INDEX_BITS)
        return (*flat,)

    def refer(self, actor: str) -> int:
        names = self._names
        ref = names.get(actor)
        if ref is None:
            ref = names[actor] = len(names)
            self._refs.append(self._intern(actor))
        return ref

    @property
    def upcoming(self) -> int:
        transaction = self._transaction
        return self._clock[self.index] + 1 if transaction is None else transaction.upcoming

    def together(self) -> AbstractContextManager[None]:
        return Transaction(self)

    def weakly(self, stamp: int) -> AbstractContextManager[None]:
        return Transaction(self, stamp)

    def write_weakly(self, path: tuple[Step, ...], value: Any) -> None:
        # Without a wall clock, the write would otherwise be taken for a default, which may have been deleted.
        lowest = EXPANDED_STAMP if DEFAULT_MARKS in self._root.children else DEFAULT_STAMP
        with self.weakly(max(self.hlc.weak(), lowest)):
            assign(self, as_wire(path), value)

    def conflicts_below(self, path: tuple[Step, ...]) -> list[Conflict]:
        prefix = self.shown_path(path)
        conflicts = conflicts_under(self._root, self.actors)
        return [conflict for conflict in conflicts if conflict.path[: len(prefix)] == prefix]

    def has_emptied(self, path: tuple[Step, ...], store: type[Store]) -> bool:
        if self._transaction is None or self.find(path, store) is None or not is_weak(self.find(path, RegisterStore)):
            return False
        return any(place[: len(path)] == path for place in reversed(self._transaction._paths))

    def version(self) -> object:
        """Return a value that stays equal until the document changes, also inside a transaction."""
        if self.on_access is not None:
            self.on_access()
        return self._root, sum(self._clock), self.upcoming, self._undos

    @contextmanager
    def bulk(self) -> Iterator[None]:
        """Ask the guard once for all changes in the block, so that a full backlog does not stop a load halfway."""
        guard = self.guard
        if guard is not None:
            guard()
        self.guard = None
        try:
            yield
        finally:
            self.guard = guard

    @contextmanager
    def deleting(self) -> Iterator[None]:
        before = self.is_deleting
        self.is_deleting = True
        try:
            yield
        finally:
            self.is_deleting = before

    def reconcile(self, *, is_local: bool = False) -> None:
        """Repair the defaults that the latest changes have touched. ``is_local``: this document made them."""
        raise NotImplementedError

    def spelled(self, path: Iterable[Step]) -> tuple[WireStep, ...]:
        steps: list[WireStep] = []
        for step in path:
            if type(step) is str:
                steps.append(step)
            else:
                actor, seq, offset = cast(Name, step)
                who = 0 if actor == self.actor else self.refer(actor) + 1
                steps.append((who, seq, offset))
        return tuple(steps)

    def require_open(self) -> None:
        """Raise ``LogClosed`` if this document's own actor was retired."""
        if self.index in self._root.closed:
            raise LogClosed({self.actor: self._root.closed[self.index]}, {}, ": call `renew()` with a new actor name")

    @property
    def has_removed_own_rows(self) -> bool:
        """Whether another actor has deleted a counter with a row of this one, since the last search for garbage."""
        return self.index in self.actors.with_removed_rows

    @property
    def retired(self) -> dict[str, int]:
        """The sequence number of the last operation of each retired actor."""
        return {self.actors.names[index]: seq for index, seq in self._root.closed.items()}

    def end_of(self, actor: str) -> int | None:
        """Return the sequence number at which the log of ``actor`` was closed, or None if it is open."""
        closed = self._root.closed
        return closed.get(self.actors.indices.get(actor, -1)) if closed else None

    @property
    def overtaken(self) -> list[str]:
        """The retired actors of which this document has operations beyond the end of their log.

        Call ``retire`` for them again. Otherwise other replicas never accept those operations.
        """
        closed = self._root.closed
        if not closed or self.index in closed:
            return []
        return [self.actors.names[index] for index, seq in closed.items() if self._clock[index] > seq]

    def retire(self, *actors: str) -> None:
        """Close the logs of ``actors`` on all replicas, after the last operation that this document has applied.

        This writes an ordinary change. Later operations of these actors are rejected with ``LogClosed``, unless another
        replica has already applied them. Their writers must continue under new actors. Nothing is written for a log
        that is already closed at that point.

        Raises ``InvalidValue`` for this document's own actor, and for an actor of which no operation was seen.

        Two groups of replicas that each retire all writers of the other stay apart. To unite them, let one group
        ``load`` a snapshot of the other under new names.
        """
        self._require_committed()
        if self.actor in actors:
            raise InvalidValue(f"cannot retire the current actor {self.actor}; call `renew()` first")
        ends: dict[int, int] = {}
        for actor in actors:
            index = self.actors.find(actor)
            if index is None or not self._clock[index]:
                raise InvalidValue(f"cannot retire {actor}: none of its changes are known")
            if self._clock[index] > self._root.closed.get(index, 0):
                ends[index] = self._clock[index]
        if ends:
            self._clear_refs()
            closes: list[int] = []
            for index, seq in ends.items():
                closes += (self.refer(self.actors.names[index]), seq)
            self.write(Retire("", closes))

    def renew(self, actor: str) -> None:
        """Write under the new name ``actor`` from now on, starting at sequence number 1.

        Use this if the old log cannot be continued, for example after a backup was restored.

        Raises ``ActorReused`` if ``actor`` has written before. Raises ``LogClosed`` if this document's actor was
        retired and the document has operations of retired actors that other replicas reject. In that case, load a
        snapshot of another replica.
        """
        self._require_committed()
        if self.index in self._root.closed:
            ends = self.retired
            beyond = {name: (end + 1, self._count(name)) for name, end in ends.items() if self._count(name) > end}
            if beyond:
                raise LogClosed(ends, beyond, ": load another replica's snapshot as a new actor")
        known = self.actors.find(actor)
        if known is not None and (self._clock[known] or known == self.index):
            raise ActorReused(actor, self._clock[known])
        self._begin_log(actor)

    def _prepare(self, ops: Iterable[Op]) -> None:
        """Load and pin the entries that these will change. If a block cannot be read, nothing has changed yet."""
        root = self._root
        previous: Any = None
        for op in ops:
            path: Any = op.path
            if self.before_write is not None and op.shows:
                self.before_write(subject_of(as_keys(path)))
            if path.__class__ is str or len(path) < 2 or path[:2] == previous:
                continue
            store = root.child(path[0], MapStore)
            key = path[1]
            if store is not None and len(path) > 2 and path[0].startswith(TABLE_MARKS) and type(key) is str:
                store = store.child(key, MapStore)  # the marks of a table are paged by section
                key = path[2]
            else:
                previous = path[:2]  # the fields of a record follow each other
            if store is not None and store.children.__class__ is Paged and type(key) is str:
                if type(op) is Delete and len(path) == (3 if path[0].startswith(TABLE_MARKS) else 2):
                    store.children.pin_encoded(key)
                else:
                    store.children.pin(key)

    def _perform(self, op: Op, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        """Perform a local or remote operation outside a transaction. Missing objects on its path are created."""
        path = op.path
        if path.__class__ is tuple and is_deep(path):
            self._perform_in_list(op, dot, refs, stamp)
            return
        store = self._find_or_create(path, op.store)
        if op.perform(store, dot, refs, stamp):
            self.settle(as_keys(path), True)

    def _perform_all(self, ops: Iterable[Op], dot: Dot, refs: Sequence[int], stamp: int) -> None:
        """Like ``_perform`` for each. ``dot`` is that of the first."""
        for op in ops:
            self._perform(op, dot, refs, stamp)
            dot += ONE

    def _perform_in_list(self, op: Op, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        """Like ``_perform``, for a path through an element of a list."""
        steps = resolved(as_keys(op.path), actors_of(dot, refs, self.actors))
        holder = self.holders(steps)[-1]
        store = holder if op.store is None else holder.open(steps[-1], op.store)
        op.perform(store, dot, refs, stamp)
        # Any write may revive a removed element. If the element was purged, this drops the objects that were created.
        self.settle(steps, True)

    def _commit(self, change: Change) -> None:
        """Append a change, whose operations were performed, to the log."""
        ops = change.what.ops
        if self._news or self._names:
            self._news = {}
            self._names = {}
            self._refs = []
        self._clock[self.index] = change.seq + len(ops) - 1
        self._stamp = change.hlc
        if self._digest is not None:
            self._digest = self._digest.after((change,))
        if self._history is not None:
            self._history.fresh.append(change)
        has_defaults = DEFAULT_MARKS in self._root.children
        if has_defaults or self.stale.indexes:
            self.stale.note(ops, self._root)
        if self.on_change is not None:
            self.on_change(change)
        if has_defaults:
            self.reconcile(is_local=True)

    def _change(self, ops: Sequence[Op], seq: int, stamp: int) -> Change:
        """Build the change for these operations, without committing it."""
        is_absolute = stamp < self._stamp  # a weak write has an old timestamp, and a step cannot be negative
        step = stamp if is_absolute else stamp - self._stamp
        if not self._news and not self._names:
            return Change(self.actor, seq, stamp, Item(0, step, ops, (), is_absolute))
        names = dict(self._names)
        deps: list[int] = []
        needs: dict[str, int] = {}
        for index in self._news:
            actor = self.actors.names[index]
            count = self._clock[index]
            deps += (names.setdefault(actor, len(names)), count)
            needs[actor] = count
        return Change(self.actor, seq, stamp, Item(deps or 0, step, ops, tuple(names), is_absolute), needs)

    def _require_fit(self, change: Change, may_be_large: bool = False) -> None:
        size = len(change.item())
        if size > CHANGE_BYTES_MAX:
            if not may_be_large:
                raise ChangeTooLarge(size, CHANGE_BYTES_MAX)
            if size > LARGE_CHANGE_BYTES_MAX:
                raise ChangeTooLarge(size, LARGE_CHANGE_BYTES_MAX)
        if change.seq + len(change.what.ops) - 1 > SEQ_MAX:
            raise CrdtError(f"actor {self.actor} has run out of sequence numbers; call `renew()` with a new name")

    def _intern(self, actor: str) -> int:
        index = self.actors.intern(actor)
        if index >= len(self._clock):
            self._clock += [0] * (index + 1 - len(self._clock))
        return index

    def _count(self, actor: str) -> int:
        index = self.actors.find(actor)
        return 0 if index is None else self._clock[index]

    def _require_committed(self) -> None:
        if self.on_access is not None:
            self.on_access()
        if self._transaction is not None:
            raise TransactionOpen("a transaction is open, and this call needs committed state: move it after the block")
