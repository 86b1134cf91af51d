"""Applies the changes of other replicas: each once, whole, and after all that it depends on.

The value types rely on that causal order, but changes arrive in any order and repeatedly. ``_apply_each`` handles all
cases, and is the one to read first. Nearly all batches, however, are the next changes of one actor with nothing
missing. ``_apply_run`` does the bookkeeping for such a batch only once, and ``apply`` handles a single operation
without a call. ``tests/crdt/test_fast_paths.py`` checks that the three agree.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any
from weakref import ref as weakref

from gossamer.crdt.core.causal import Op
from gossamer.crdt.core.clock import INDEX_BITS, ONE, Dot
from gossamer.crdt.core.errors import ActorReused, LogClosed
from gossamer.crdt.core.marks import DEFAULT_MARKS, subject_of
from gossamer.crdt.core.path import Path, as_keys, is_deep
from gossamer.crdt.engine.buffer import CausalBuffer
from gossamer.crdt.engine.change import NO_NEEDS, Change
from gossamer.crdt.engine.creations import Creations
from gossamer.crdt.engine.events import Event, Events, events_at, touched
from gossamer.crdt.engine.new_entries import created_in, received_entries
from gossamer.crdt.engine.paging import page_if_large
from gossamer.crdt.engine.parts import Parts, parts_of
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.types.map import MapStore


class Intake(DocumentWriter):
    """The layer of a ``Document`` that applies remote changes.

    Internal: ``reconciles_at_once``.
    """

    reconciles_at_once = True  # false where the owner calls ``reconcile`` itself, once it may write

    def __init__(
        self,
        actor: str,
        clock_ms: Callable[[], int] | None,
        on_change: Callable[[Change], None] | None,
        keep_history: bool,
    ) -> None:
        super().__init__(actor, clock_ms, on_change, keep_history)
        self._buffer = CausalBuffer()
        # The latest ``Change.needs`` that was found to be met. The clock only grows, so it needs no second check.
        self._met_needs = NO_NEEDS

    def is_ready(self, change: Change) -> bool:
        """Whether ``change`` has not been applied yet, and all changes that it depends on have."""
        index = self.actors.indices.get(change.actor)
        applied = 0 if index is None else self._clock[index]
        return change.seq == applied + 1 and (change.needs is NO_NEEDS or self._missing(change) is None)

    def apply(self, changes: Iterable[Change], *, events: bool = True, admitted: bool = False) -> list[Event]:
        """Apply ``changes`` in any order, each atomically. Duplicates are ignored, and a change waits for its
        dependencies.

        Returns one event for each changed place and origin, with the value after all the changes. The list is empty if
        ``events`` is false. The events are computed when you first read the list, or before the document changes again
        if you still hold the list.

        Raises ``CausalBufferFull`` before anything is applied. Raises ``ActorReused`` after the changes before the
        conflicting one are applied. Raises ``LogClosed`` after applying everything that is not beyond the end of a
        closed log. ``admitted=True`` skips that last check, for changes that were accepted before, as when a log is
        read again.
        """
        batch = changes if type(changes) is list else list(changes)
        if self._unread is not None and self._unread() is not None:
            self._fill_events()
        if self._transaction is not None or self._buffer.held or not batch:
            return self._apply_each(batch, events, admitted)
        if self.has_paged_maps or self.before_write is not None:
            for change in batch:
                if type(change.what.ops) in (Creations, Parts):
                    self._prepare_parts(change.what.ops)
                else:
                    self._prepare(change.what.ops)
        change = batch[0]
        try:
            index = self.actors.indices[change.actor]
        except KeyError:
            index = self.index  # an unknown actor takes the general path, as this document's own does
        root = self._root
        if index == self.index or (root.closed and index in root.closed):
            return self._apply_each(batch, events, admitted)
        ops = change.what.ops
        seq = change.seq
        if len(batch) > 1 or len(ops) > 1 or seq - self._clock[index] != 1:
            return self._apply_run(batch, index, events, admitted)

        # One operation. The rest is ``_admit`` and ``_lazy_events``, with their calls written out.
        refs: Sequence[int] = ()
        if change.needs is not NO_NEEDS:
            if change.needs is not self._met_needs and self._missing(change) is not None:
                return self._apply_each(batch, events, admitted)
            refs = self._refs_of(change.what.names)
        op = ops[0]
        path = op.path
        store = op.store
        stamp = change.hlc
        slot: Any = None
        if type(path) is str:
            slot = root.children.get(path)
        elif len(path) == 2 and type(path[1]) is str:  # an entry of a map
            parent = root.children.get(path[0])
            if type(parent) is MapStore:
                slot = parent.children.get(path[1])
        if type(slot) is not store:
            if type(path) is tuple and is_deep(path):
                return self._apply_run(batch, index, events, admitted)
            slot = self._find_or_create(path, store)
        if op.perform(slot, seq * ONE + index, refs, stamp):  # the dot: a sum costs less than a shift and an or
            self.settle(as_keys(path), True)
        self._clock[index] = seq
        self._news[index] = None
        if refs:
            self._drop_implied_deps((change.needs,))
        if self._digest is not None:
            self._digest = self._digest.after(batch)
        hlc = self.hlc
        if stamp > hlc.now:
            if stamp <= hlc.followed_max:
                hlc.now = stamp
            else:
                hlc.observe(stamp)
        if self._history is not None:
            source = change.source
            self._history.fresh.append(source if type(source) is bytes else change)
        if self.stale.indexes or DEFAULT_MARKS in root.children:
            self._note_stale(batch)
            self._reconcile_if_allowed()
        if not events:
            return []
        unread = Events()
        unread.pending = root, self.actors, self.actor, (change,)
        self._unread = weakref(unread)
        return unread

    def _apply_run(self, batch: list[Change], index: int, events: bool, admitted: bool) -> list[Event]:
        """Apply a batch at once if it is the next changes of actor number ``index``, and all of them are ready."""
        author = batch[0].actor
        first = self._clock[index] + 1
        upcoming = first
        causes: list[Mapping[str, int]] = []
        for change in batch:
            if change.seq != upcoming or change.actor != author or type(change.what.ops) in (Creations, Parts):
                return self._apply_each(batch, events, admitted)
            if len(change.what.ops) > 1 and self._may_create_entries(change.what.ops):
                return self._apply_each(batch, events, admitted)
            if change.needs is not NO_NEEDS:
                if self._missing(change) is not None:
                    return self._apply_each(batch, events, admitted)
                causes.append(change.needs)
            upcoming += len(change.what.ops)
        children = self._root.children
        dot = first << INDEX_BITS | index
        latest = 0
        # Consecutive operations of one class on one path share a look-up. ``kind = None`` forces a new one.
        kind = None
        path: Path = ""
        for change in batch:
            what = change.what
            stamp = change.hlc
            refs = self._refs_of(what.names) if what.names else ()
            if stamp > latest:
                latest = stamp
            for op in what.ops:
                if type(op) is not kind or op.path != path:
                    path = op.path
                    kind = type(op)
                    store = kind.store
                    slot: Any = children.get(path) if type(path) is str else None
                    if type(slot) is not store:
                        if type(path) is tuple and is_deep(path):
                            self._perform_in_list(op, dot, refs, stamp)
                            dot += ONE
                            kind = None
                            continue
                        slot = self._find_or_create(path, store)
                if op.perform(slot, dot, refs, stamp):
                    self.settle(as_keys(path), True)
                    kind = None  # the object may have been discarded
                dot += ONE
        self._clock[index] = upcoming - 1
        self._news[index] = None
        if causes:
            self._drop_implied_deps(causes)
        if self._digest is not None:
            self._digest = self._digest.after(batch)
        if latest > self.hlc.now and self.hlc.observe(latest):
            # The latest timestamp is too far ahead to be followed, but an earlier one may not be.
            for change in batch:
                self.hlc.observe(change.hlc)
        if self._history is not None:
            self._history.extend(batch)
        self._note_stale(batch)
        self._reconcile_if_allowed()
        return self._lazy_events(batch) if events else []

    def _apply_each(self, batch: list[Change], events: bool, admitted: bool = False) -> list[Event]:
        """Apply changes of any actors in any order. Those that are not ready wait in the buffer."""
        if self._transaction is not None:
            self._require_committed()
        self._buffer.require_capacity(batch, self._count)
        out: list[Change] | None = [] if events else None  # collects the applied changes
        try:
            self._apply_or_defer(batch, out, admitted)
        except ActorReused as reused:
            reused.events = self._events_of(out or [])
            raise
        self._reconcile_if_allowed()
        return self._lazy_events(out) if out else []

    def _note_stale(self, changes: Iterable[Change]) -> None:
        if self.stale.indexes or DEFAULT_MARKS in self._root.children:
            for change in changes:
                self.stale.note(change.ops, self._root)

    def _reconcile_if_allowed(self) -> None:
        if self.stale.defaults and self.reconciles_at_once:
            self.reconcile()

    def _lazy_events(self, changes: Sequence[Change]) -> list[Event]:
        events = Events()
        events.pending = self._root, self.actors, self.actor, (*changes,)
        self._unread = weakref(events)
        return events

    def _apply_or_defer(self, batch: list[Change], out: list[Change] | None, admitted: bool) -> None:
        """Apply or buffer each change. Raises ``LogClosed`` at the end if some lie beyond the end of a closed log."""
        closed = () if admitted else self._root.closed
        refused: list[Change] = []
        for change in batch:
            index = self._intern(change.actor)
            if closed and index in closed and self._is_beyond(change, index):
                refused.append(change)
            elif change.seq == self._clock[index] + 1 and self._missing(change) is None:
                self._admit(change, index, out)
                if self._buffer.held:
                    self._drain([index], out)
            else:
                self._defer(change, index)
        # A later change of the batch may depend on a refused one, or move the end of its log.
        while refused:
            left = self._retry_refused(refused, out)
            if len(left) == len(refused):
                raise self._refusal(left, out)
            refused = left

    def _is_beyond(self, change: Change, index: int) -> bool:
        """Whether a change of a retired actor must be refused, since it is new and lies beyond the end of the log."""
        if change.last <= max(self._clock[index], self._root.closed[index]):
            return False
        # A writer that had applied it in time now depends on it. Refusing it would block that writer's log for ever.
        return not self._buffer.held or change.last > self._buffer.wanted(self.retired).get(change.actor, 0)

    def _retry_refused(self, refused: list[Change], out: list[Change] | None) -> list[Change]:
        """Apply or buffer those that are acceptable by now. Returns the others."""
        left = []
        for change in refused:
            index = self._intern(change.actor)
            if self._is_beyond(change, index):
                left.append(change)
            elif change.seq == self._clock[index] + 1 and self._missing(change) is None:
                self._admit(change, index, out)
                self._drain([index], out)
            else:
                self._defer(change, index)
        return left

    def _refusal(self, refused: list[Change], out: list[Change] | None) -> LogClosed:
        ranges: dict[str, tuple[int, int]] = {}
        for change in refused:
            first, last = ranges.get(change.actor, (change.seq, change.last))
            ranges[change.actor] = (min(first, change.seq), max(last, change.last))
        ends = self.retired
        error = LogClosed({actor: ends[actor] for actor in ranges}, ranges)
        error.events = self._events_of(out) if out else []
        return error

    def events_of(self, change: Change) -> list[Event]:
        """Return the events for ``change``, which has just been applied or committed."""
        return self._events_of([change])

    def _events_of(self, changes: list[Change]) -> list[Event]:
        return events_at(self._root, touched(self._root, changes), self.actors, self.actor)

    def _defer(self, change: Change, index: int) -> None:
        """Buffer a change that is not ready, unless it is a duplicate."""
        applied = self._clock[index]
        if change.seq <= applied:
            self._require_duplicate(change, applied)
        elif change.seq > applied + 1:
            self._buffer.wait(change, index, change.seq - 1)
        else:
            missing = self._missing(change)
            assert missing is not None
            self._buffer.wait(change, *missing)

    def _drain(self, advanced: list[int], out: list[Change] | None) -> None:
        """Apply the buffered changes that have waited for these actors, and those that become ready in turn."""
        while advanced:
            index = advanced.pop()
            for change in self._buffer.ready(index, self._clock[index]):
                author = self._intern(change.actor)
                if author in self._root.closed and self._is_beyond(change, author):
                    continue  # the log was closed while it waited
                if change.seq == self._clock[author] + 1 and self._missing(change) is None:
                    self._admit(change, author, out)
                    advanced.append(author)
                else:
                    self._defer(change, author)

    def _admit(self, change: Change, index: int, out: list[Change] | None) -> None:
        """Perform a ready change of actor number ``index``, and append it to ``out``, from which events are made."""
        ops = change.ops
        stamp = change.hlc
        dot = change.seq << INDEX_BITS | index
        refs = self._refs_of(change.names) if change.names else []
        if change.is_packed:
            self._perform_parts(ops, dot, refs, stamp)
        else:
            self._perform_received(ops, dot, refs, stamp)
        self._clock[index] += change.count
        self._note_stale((change,))
        if self._digest is not None:
            self._digest = self._digest.after((change,))
        if index == self.index:
            # This document's own log is replayed. Its timestamps must keep rising, even if the wall clock is behind.
            self._stamp = stamp
            if stamp > self.hlc.now:
                self.hlc.now = stamp
        else:
            self._news[index] = None
            self._drop_implied_deps([change.needs])
        if stamp > self.hlc.now:
            self.hlc.observe(stamp)
        if self._history is not None:
            self._history.append(change)
        if out is not None:
            out.append(change)

    def _perform_received(self, ops: Sequence[Op], dot: Dot, refs: Sequence[int], stamp: int) -> None:
        """Perform ordinary operations. If they only create records of a large table, those are stored at once."""
        if self.has_paged_maps or self.before_write is not None:
            self._prepare(ops)
        entries = received_entries(self, ops, dot, stamp) if self._may_create_entries(ops) else None
        if entries is None:
            self._perform_all(ops, dot, refs, stamp)
        else:
            entries.store(self)

    def _may_create_entries(self, ops: Sequence[Op]) -> bool:
        return (self.has_paged_maps or self.may_pack) and created_in(ops) is not None

    def _perform_parts(self, ops: Sequence[Op], dot: Dot, refs: Sequence[int], stamp: int) -> None:
        """Perform a packed change. Its creations under unused ids are stored at once."""
        for part, are_new in zip(parts_of(ops), self._prepare_parts(ops), strict=True):
            if are_new:
                assert type(part) is Creations
                page_if_large(self, part.packed.table, len(part.packed.ids))
                part.perform(self._root, dot, stamp)
            else:
                self._perform_received(part, dot, refs, stamp)  # it pins the rows that earlier parts have added
            dot += len(part) * ONE

    def _prepare_parts(self, ops: Sequence[Op]) -> list[bool]:
        """Like ``_prepare``, for a packed change. Returns for each part whether it only creates records that are new.

        It reads all blocks before the first part is performed, so that an error cannot leave half a change.
        """
        parts = parts_of(ops)
        written: defaultdict[str, set[Any]] = defaultdict(set)  # the ids that earlier parts write, by table
        found = []
        for part in parts:
            are_new = False
            if type(part) is Creations:
                ids = written[part.packed.table]
                are_new = ids.isdisjoint(part.packed.ids) and part.are_new(self._root)
                ids.update(part.packed.ids)
                self._announce(part.packed.table, part.packed.ids)
            else:
                for op in part:
                    if subject := subject_of(as_keys(op.path)):
                        written[subject[0]].update(subject[1:])
            if not are_new and (self.has_paged_maps or self.before_write is not None):
                self._prepare(part)
            found.append(are_new)
        return found

    def _drop_implied_deps(self, causes: Iterable[Mapping[str, int]]) -> None:
        """Drop the dependencies of applied changes from those of the next local one, since they are implied.

        Among many writers, a change then lists only the few newest changes.
        """
        deps = self._news
        # Nothing is dropped before the first change of a log (``_stamp`` is 0), which lists all that it has seen,
        # including the former log of the same node.
        if len(deps) < 2 or not self._stamp:
            return
        indices = self.actors.indices
        for needs in causes:
            for actor, count in needs.items():
                index = indices[actor]
                if self._clock[index] == count:
                    deps.pop(index, None)

    def _require_duplicate(self, change: Change, applied: int) -> None:
        """Raise ``ActorReused`` if another change is known to have been applied at this sequence number."""
        kept = None if self._history is None else self._history.find(change.actor, change.seq)
        if change.last > applied or (kept is not None and kept != change):
            raise ActorReused(change.actor, change.seq)

    def _refs_of(self, names: Sequence[str]) -> Sequence[int]:
        """Return the numbers of these actors."""
        indices = self.actors.indices
        refs = []
        for name in names:  # mostly one or two, for which a loop is fastest
            refs.append(indices[name] if name in indices else self._intern(name))
        return refs

    def _missing(self, change: Change) -> tuple[int, int] | None:
        """Return the first unmet dependency of ``change``, as an actor number and a count."""
        if change.needs is self._met_needs:
            return None
        indices = self.actors.indices
        clock = self._clock
        for actor, count in change.needs.items():
            index = indices[actor] if actor in indices else self._intern(actor)
            if clock[index] < count:
                return index, count
        self._met_needs = change.needs
        return None
