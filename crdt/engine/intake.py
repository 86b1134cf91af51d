"""Applies changes of other replicas, in whatever order they arrive."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any
from weakref import ref as weakref

from crdt.core.clock import INDEX_BITS, ONE
from crdt.core.errors import ActorReused, LogClosed
from crdt.core.marks import DEFAULT_MARKS
from crdt.core.path import Path, as_keys, is_deep
from crdt.engine.buffer import CausalBuffer
from crdt.engine.change import NO_NEEDS, Change
from crdt.engine.events import Event, Events, events_at, touched
from crdt.engine.writer import DocumentWriter
from crdt.types.map import MapStore


class Intake(DocumentWriter):
    """Others' changes: each is applied once, whole, and after all it depends on. See ``Document``.

    Internal: ``reconciles_at_once``.
    """

    reconciles_at_once = True  # false where the owner calls ``reconcile`` itself, once it may write

    def __init__(
        self, actor: str, clock_ms: Callable[[], int] | None, on_change: Callable[[Change], None] | None,
        keep_history: bool,
    ) -> None:  # fmt: skip
        super().__init__(actor, clock_ms, on_change, keep_history)
        self._buffer = CausalBuffer()
        self._sure = NO_NEEDS  # the needs that were last found to be applied: that stays so

    def is_ready(self, change: Change) -> bool:
        """Whether ``change`` has not been applied yet, and all changes that it depends on have."""
        index = self.actors.indices.get(change.actor)
        have = 0 if index is None else self._clock[index]
        return change.seq == have + 1 and (change.needs is NO_NEEDS or self._missing(change) is None)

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
                self._prepare(change.what.ops)
        # The fast lanes: the next changes of one other author, all of them ready. One such change of one operation is
        # done right here: every call saved is felt.
        change = batch[0]
        try:
            index = self.actors.indices[change.actor]
        except KeyError:
            index = self.index  # new here
        root = self._root
        if index == self.index or (root.closed and index in root.closed):
            return self._apply_each(batch, events, admitted)
        ops, seq = change.what.ops, change.seq
        if len(batch) > 1 or len(ops) > 1 or seq - self._clock[index] != 1:
            return self._apply_run(batch, index, events, admitted)
        refs: Sequence[int] = ()
        if change.needs is not NO_NEEDS:
            if change.needs is not self._sure and self._missing(change) is not None:
                return self._apply_each(batch, events, admitted)
            refs = self._refs_of(change.what.names)
        op = ops[0]
        path, store, stamp = op.path, op.store, change.hlc
        slot: Any = None
        if type(path) is str:
            slot = root.children.get(path)
        elif len(path) == 2 and type(path[1]) is str:  # an entry of a map
            above = root.children.get(path[0])
            if type(above) is MapStore:
                slot = above.children.get(path[1])
        if type(slot) is not store:
            if type(path) is tuple and is_deep(path):
                return self._apply_run(batch, index, events, admitted)
            slot = self._opened(path, store)
        if op.perform(slot, seq * ONE + index, refs, stamp):  # the dot: a sum costs less than a shift and an or
            self.settle(as_keys(path), True)
        self._clock[index] = seq
        self._news[index] = None
        if refs:
            self._cover((change.needs,))
        if self._digest is not None:
            self._digest = self._digest.after(batch)
        if self._census is not None:
            self._hear(index, batch)
        hlc = self.hlc
        if stamp > hlc.now:
            if stamp <= hlc.sure:
                hlc.now = stamp
            else:
                hlc.observe(stamp)
        if self._history is not None:
            source = change.source  # as ``append`` does
            self._history.fresh.append(source if type(source) is bytes else change)
        if self.stale.indexes or DEFAULT_MARKS in root.children:
            self._note_stale(batch)
            self._reconcile_if_allowed()
        if not events:
            return []
        unread = Events()  # as ``_later`` does
        unread.pending = root, self.actors, self.actor, (change,)
        self._unread = weakref(unread)
        return unread

    def _apply_run(self, batch: list[Change], index: int, events: bool, admitted: bool) -> list[Event]:
        """The lane of frames: changes of one author, number ``index``. Does the same as the general one, once for all
        what that does for each."""
        author = batch[0].actor
        first = upcoming = self._clock[index] + 1
        causes: list[Mapping[str, int]] = []
        for change in batch:
            if change.seq != upcoming or change.actor != author:
                return self._apply_each(batch, events, admitted)
            if change.needs is not NO_NEEDS:
                if self._missing(change) is not None:
                    return self._apply_each(batch, events, admitted)
                causes.append(change.needs)
            upcoming += len(change.what.ops)
        children = self._root.children
        dot = first << INDEX_BITS | index
        latest, kind, store = 0, None, None
        path: Path = ""
        for change in batch:
            what, stamp = change.what, change.hlc
            refs = self._refs_of(what.names) if what.names else ()
            if stamp > latest:
                latest = stamp
            for op in what.ops:
                if type(op) is not kind or op.path != path:
                    path, kind = op.path, type(op)
                    store = kind.store
                    slot: Any = children.get(path) if type(path) is str else None
                    if type(slot) is not store:
                        if type(path) is tuple and is_deep(path):
                            self._perform_below(op, dot, refs, stamp)
                            dot += ONE
                            kind = None
                            continue
                        slot = self._opened(path, store)
                if op.perform(slot, dot, refs, stamp):
                    self.settle(as_keys(path), True)
                    kind = None
                dot += ONE
        self._clock[index] = upcoming - 1
        self._news[index] = None
        if causes:
            self._cover(causes)
        if self._digest is not None:
            self._digest = self._digest.after(batch)
        if self._census is not None:
            self._hear(index, batch)
        if latest > self.hlc.now and self.hlc.observe(latest):  # too far ahead to be followed: perhaps not each is
            for change in batch:
                self.hlc.observe(change.hlc)
        if self._history is not None:
            self._history.extend(batch)
        self._note_stale(batch)
        self._reconcile_if_allowed()
        return self._later(batch) if events else []

    def _apply_each(self, batch: list[Change], events: bool, admitted: bool = False) -> list[Event]:
        """The general lane: any authors, any order, anything missing."""
        if self._transaction is not None:
            self._require_committed()
        self._buffer.require_room(batch, self._count)
        out: list[Change] | None = [] if events else None
        try:
            self._take(batch, out, admitted)
        except ActorReused as reused:
            reused.events = self._events_of(out or [])
            raise
        self._reconcile_if_allowed()
        return self._later(out) if out else []

    def _note_stale(self, changes: Iterable[Change]) -> None:
        if self.stale.indexes or DEFAULT_MARKS in self._root.children:
            for change in changes:
                self.stale.note(change.ops, self._root)

    def _reconcile_if_allowed(self) -> None:
        if self.stale.defaults and self.reconciles_at_once:
            self.reconcile()

    def _later(self, changes: Sequence[Change]) -> list[Event]:
        """Events of what was just taken in, made when somebody looks at them."""
        events = Events()
        events.pending = self._root, self.actors, self.actor, (*changes,)
        self._unread = weakref(events)
        return events

    def _take(self, batch: list[Change], out: list[Change] | None, admitted: bool) -> None:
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
                self._set_aside(change, index)
        while refused:
            left = self._offered_again(refused, out)
            if len(left) == len(refused):
                raise self._refusal(left, out)
            refused = left

    def _is_beyond(self, change: Change, index: int) -> bool:
        """Whether it lies beyond the end of its closed log, and nothing that may enter rests on it."""
        if not self._clock[index] < change.last > self._root.closed[index]:
            return False
        return not self._buffer.held or change.last > self._buffer.wanted(self.retired).get(change.actor, 0)

    def _offered_again(self, refused: list[Change], out: list[Change] | None) -> list[Change]:
        """Take in what is no longer beyond the end, since a later one of the batch rests on it. Returns the others."""
        left = []
        for change in refused:
            index = self._intern(change.actor)
            if self._is_beyond(change, index):
                left.append(change)
            elif change.seq == self._clock[index] + 1 and self._missing(change) is None:
                self._admit(change, index, out)
                self._drain([index], out)
            else:
                self._set_aside(change, index)
        return left

    def _refusal(self, refused: list[Change], out: list[Change] | None) -> LogClosed:
        names: dict[str, tuple[int, int]] = {}
        for change in refused:
            first, last = names.get(change.actor, (change.seq, change.last))
            names[change.actor] = min(first, change.seq), max(last, change.last)
        ends = self.retired
        error = LogClosed({actor: ends[actor] for actor in names}, names)
        error.events = self._events_of(out) if out else []
        return error

    def events_of(self, change: Change) -> list[Event]:
        """Return the events for ``change``, which has just been applied or committed."""
        return self._events_of([change])

    def _events_of(self, changes: list[Change]) -> list[Event]:
        return events_at(self._root, touched(self._root, changes), self.actors, self.actor)

    def _set_aside(self, change: Change, index: int) -> None:
        """A change that is not ready waits; a repeat does nothing."""
        have = self._clock[index]
        if change.seq <= have:
            self._recognise(change, have)
        elif change.seq > have + 1:
            self._buffer.wait(change, index, change.seq - 1)
        else:
            missing = self._missing(change)
            assert missing is not None
            self._buffer.wait(change, *missing)

    def _drain(self, advanced: list[int], out: list[Change] | None) -> None:
        """Apply what waited for these actors, and what waited for that."""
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
                    self._set_aside(change, author)

    def _admit(self, change: Change, index: int, out: list[Change] | None) -> None:
        """Perform a change that is ready."""
        if self.has_paged_maps or self.before_write is not None:
            self._prepare(change.ops)
        names = change.names
        refs = self._refs_of(names) if names else []
        stamp = change.hlc
        dot = change.seq << INDEX_BITS | index
        for op in change.ops:
            self._perform(op, dot, refs, stamp)
            dot += ONE
        self._clock[index] += change.count
        self._note_stale((change,))
        if self._digest is not None:
            self._digest = self._digest.after((change,))
        if index == self.index:
            self._stamp = stamp  # the own log, fetched back
            if stamp > self.hlc.now:
                self.hlc.now = stamp  # own stamps only rise, also when the machine came up with its clock behind
        else:
            self._news[index] = None
            self._cover([change.needs])
            if self._census is not None:
                self._hear(index, (change,))
        if stamp > self.hlc.now:
            self.hlc.observe(stamp)
        if self._history is not None:
            self._history.append(change)
        if out is not None:
            out.append(change)

    def _cover(self, causes: Iterable[Mapping[str, int]]) -> None:
        """What rests on these was applied: the next own change names that, and no longer them, since causes come first.
        So among many writers it names the few newest changes. But who asked (``Mark``) looks for its own name; and the
        first change of a log names all it has seen, its own actor's former log too."""
        news, indices = self._news, self.actors.indices
        if len(news) < 2 or self._root.is_asked or not self._stamp:
            return
        for needs in causes:
            for actor, count in needs.items():
                index = indices[actor]
                if self._clock[index] == count:
                    news.pop(index, None)

    def _hear(self, index: int, changes: Iterable[Change]) -> None:
        """Somebody may have answered what was asked here, or asked better."""
        if self._census is not None and not self._census.hear(index, changes):
            self._census = None

    def _recognise(self, change: Change, have: int) -> None:
        """A repeat does nothing; something else in its place is another history."""
        held = None if self._history is None else self._history.find(change.actor, change.seq)
        if change.last > have or (held is not None and held != change):
            raise ActorReused(change.actor, change.seq)

    def _refs_of(self, names: Sequence[str]) -> Sequence[int]:
        """The numbers of these actors."""
        indices, refs = self.actors.indices, []
        for name in names:  # mostly one or two, for which a loop is fastest
            refs.append(indices[name] if name in indices else self._intern(name))
        return refs

    def _missing(self, change: Change) -> tuple[int, int] | None:
        """Actor number and count that ``change`` waits for, or ``None``."""
        if change.needs is self._sure:
            return None
        indices, clock = self.actors.indices, self._clock
        for actor, count in change.needs.items():
            index = indices[actor] if actor in indices else self._intern(actor)
            if clock[index] < count:
                return index, count
        self._sure = change.needs
        return None
