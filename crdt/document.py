"""Typed objects under one clock: a space without a network. Pure and in memory."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any

from crdt import genesis
from crdt.core.causal import Store
from crdt.core.clock import VectorClock
from crdt.core.errors import ActorReused, HistoryCut, LogClosed
from crdt.core.path import Step
from crdt.core.value import Value
from crdt.engine import garbage, json_values
from crdt.engine import snapshot as snapshots
from crdt.engine.change import Change
from crdt.engine.differences import differences
from crdt.engine.digest import Digest
from crdt.engine.events import Conflict, Event, conflicts_under, event_at
from crdt.engine.intake import Intake
from crdt.engine.join_events import Marks
from crdt.types.objects import Objects
from gossamer.moved import Renamed


class Document(Intake, Objects):
    """A named set of typed objects that are replicated together: one clock, one causal context.

    Each local transaction becomes one ``Change``; equal clocks mean equal states, whatever the order of arrival.
    ``actor`` names who writes here: no two histories may ever be written under one name. Not for several threads.

    Attributes others may set: ``on_change(change)``, called after each local commit; ``guard()``, called before each
    local write or transaction, refuses it by raising; ``actor_of(name)``, which actor a transfer's ``to`` means, or
    ``ValueError``; ``hlc.ahead_ms_max``.
    """

    def __init__(
        self, actor: str, clock_ms: Callable[[], int] | None = None, on_change: Callable[[Change], None] | None = None,
        *, keep_history: bool = True,
    ) -> None:  # fmt: skip
        super().__init__(actor, clock_ms, on_change, keep_history)
        self._path = ()

    @property
    def _doc(self) -> Document:  # type: ignore[override]
        return self

    # -- what it shows ---------------------------------------------------------------------------------------------

    @property
    def value(self) -> dict[str, Value]:
        """All of it as plain Python, by key."""
        return self._root.value(self.actors)  # type: ignore[no-any-return]

    def get(self, key: str, default: Any = None) -> Any:
        """What ``value`` shows under ``key``, or ``default``; without looking at the other keys."""
        store = self._root.shown(key)
        return default if store is None else store.value(self.actors)

    def live_keys(self) -> list[str]:
        """Keys that ``value`` shows."""
        return self._root.live_keys()

    @property
    def clock(self) -> VectorClock:
        """How many operations of each actor were applied."""
        names = self.actors.names
        return VectorClock({names[index]: count for index, count in enumerate(self._clock) if count})

    def digest(self) -> str:
        """Of clock and live state: the same changes seen, the same digest. After changes it costs O(state of the
        top-level keys they touched)."""
        self._settled()
        if self._digest is None:
            self._digest = Digest()
        return self._digest.of(self._root, self.actors, self._clock)

    def conflicts(self) -> list[Conflict]:
        """Where concurrent writes left more than what is shown."""
        return conflicts_under(self._root, self.actors)

    def conflicts_below(self, path: tuple[Step, ...]) -> list[Conflict]:
        """For handles: those of the map or list at ``path``."""
        place = self.shown_path(path)
        return [each for each in self.conflicts() if each.path[: len(place)] == place]

    # -- whole states ------------------------------------------------------------------------------------------------

    def changes_since(self, clock: Mapping[str, int]) -> list[Change]:
        """The changes ``clock`` has not seen, in an order that can be applied. Raises ``HistoryCut`` below what
        ``compact`` or a snapshot folded."""
        self._settled()
        if self._history is None:
            raise HistoryCut("this document keeps no history: send a snapshot")
        return self._history.since(clock)

    def compact(self, stable_clock: Mapping[str, int]) -> None:
        """Fold the changes that everybody has seen: they stay in the state, and are no longer kept one by one."""
        self._settled()
        if self._history is not None:
            mine = self.clock
            self._history.cut({actor: min(count, mine.get(actor)) for actor, count in stable_clock.items()})

    def collect_garbage(
        self, *, lead: bool = True, is_enough: Callable[[Collection[str]], bool] = lambda answered: True
    ) -> int:
        """Take part in forgetting what removals left behind; call it now and then at each replica, after exchanging
        changes. Returns how many removed things everybody forgets by what was written here.

        Writes changes like any other, if there is a reason: an answer when somebody asks for it; when this replica
        leads, the question whether all have seen what is removed here, and once every actor that is not retired has
        answered, that it goes. One replica should lead; several do
        no harm, but delay each other. ``is_enough`` may ask for more answers than
        that: it gets the actors that have answered. See ``garbage`` for why nothing is lost.
        """
        return sum(self.collect_garbage_in_steps(lead=lead, is_enough=is_enough))

    def collect_garbage_in_steps(
        self, *, lead: bool = True, is_enough: Callable[[Collection[str]], bool] = lambda answered: True
    ) -> Iterator[int]:
        """``collect_garbage`` in steps of a few milliseconds; each yields its share of the count. The document may
        change between two steps, but no transaction may be open at one."""
        return garbage.collect(self, lead=lead, is_enough=is_enough)

    collect = Renamed("collect_garbage")

    def snapshot(self) -> bytes:
        """The whole state, for ``join`` or ``load``."""
        self._settled()
        return snapshots.write(self._root, self.actors, self._clock, self.hlc.now)

    def snapshot_parts(self) -> Iterator[bytes]:
        """The bytes of ``snapshot`` in parts, for a file or a socket. Do not write to the document meanwhile."""
        self._settled()
        return snapshots.write_parts(self._root, self.actors, self._clock, self.hlc.now)

    def join(self, snapshot: bytes | memoryview, *, events: bool = True, admitted: bool = False) -> list[Event]:
        """Become the least upper bound with a snapshot: nothing here is lost, nothing there is missed.

        Events name whole top-level keys. Raises ``InvalidBytes`` or ``UnknownOperation``, or ``LogClosed`` when it has
        more of a retired actor than may be taken in (``admitted``: it was before, so it may); then nothing changed.
        """
        self._settled()
        theirs = snapshots.read(snapshot)
        their_clock = theirs.clock()
        mine_before = self.clock
        if mine_before.dominates(their_clock):
            return []
        if not admitted and (beyond := theirs.beyond(mine_before, self.retired)):
            raise LogClosed(self.retired, beyond)
        root, counts = theirs.thaw(self.actors, self._root)
        self._tell()
        mine = self._clock
        mine += [0] * (len(self.actors) - len(mine))
        marks = Marks(self._root, root, self.actors) if events else None
        if any(mine):
            self._root.join(root, mine, counts)
        else:
            self._root = root  # the join with nothing
        advanced = []
        for index, count in enumerate(counts):
            if count > mine[index]:
                mine[index] = count
                advanced.append(index)
        if self.index in advanced:
            self._stamp = 0
        self._note_news(advanced)
        self._digest = None
        self._census = None  # what was asked and answered in there is not known
        self.hlc.observe(theirs.hlc)
        if self._history is not None:
            self._history.skip({self.actors.names[index]: mine[index] for index in advanced})
        changed = [] if marks is None else marks.changed(self._root)
        waited: list[Change] | None = [] if events else None
        try:
            self._drain(advanced, waited)
        except ActorReused as reused:
            reused.events = self._events_at(changed) + self._events_of(waited or [])
            raise
        return self._events_at(changed) + self._events_of(waited) if waited else self._events_at(changed)

    @classmethod
    def load(
        cls, raw: bytes | memoryview, actor: str, *, clock_ms: Callable[[], int] | None = None,
        on_change: Callable[[Change], None] | None = None, keep_history: bool = True,
    ) -> Document:  # fmt: skip
        """The document of a snapshot. ``actor`` goes on with its own log if the snapshot knows it; then it must be the
        latest of what that actor wrote, or else a new name is needed."""
        doc = cls(actor, clock_ms, on_change, keep_history=keep_history)
        doc.join(raw, events=False)
        return doc

    @classmethod
    def from_value(
        cls, value: dict[str, Value], *, actor: str, clock_ms: Callable[[], int] | None = None,
        on_change: Callable[[Change], None] | None = None,
    ) -> Document:  # fmt: skip
        """A document that begins with ``value``, which may be that of another: dicts become maps, lists lists, all else
        registers, but for a text or sum that is too large for one. Replicas that begin with the same value have it
        once, not once each. Raises ``InvalidValue``."""
        doc = cls(actor, clock_ms, on_change)
        doc.apply(genesis.changes(value), events=False)
        return doc

    def to_json(self) -> str:
        """``value`` as JSON text; see ``plain``."""
        return json_values.to_json(self.value)

    @classmethod
    def from_json(cls, text: str, *, actor: str, clock_ms: Callable[[], int] | None = None) -> Document:
        """``from_value`` of what ``to_json`` wrote, or any other JSON object. Raises ``InvalidValue``."""
        return cls.from_value(json_values.from_json(text), actor=actor, clock_ms=clock_ms)

    def stats(self) -> dict[str, Any]:
        """What takes room: ``actors`` and ``operations`` in the clock, how many actors are ``retired``, ``changes``
        kept one by one and their bytes as they travel, ``waiting`` for what they depend on, and ``keys``: for each its
        ``type``, how many ``elements`` show, how many ``removed`` ones are kept for late returners (until ``collect``),
        and its ``bytes`` in a snapshot; ``bytes`` of that in all: what no key takes is names and counts. O(state)."""
        self._settled()
        kept = (0, 0) if self._history is None else self._history.weight()
        return {
            "actors": sum(1 for count in self._clock if count),
            "operations": sum(self._clock),
            "retired": len(self._root.closed),
            "changes": {"kept": kept[0], "bytes": kept[1]},
            "waiting": len(self._buffer.held),
            "bytes": len(self.snapshot()),
            "keys": snapshots.weights(self._root, self.actors, self._clock),
        }

    def marks(self) -> dict[str, Any]:
        """By key something that is equal as long as ``value`` shows the same there: for ``events_since``."""
        shown = [(key, self._root.shown(key)) for key in self.live_keys()]
        return {key: (store.kind, store.mark(self.actors)) for key, store in shown if store is not None}

    def events_since(self, marks: Mapping[str, Any]) -> list[Event]:
        """An event for each key that shows something else than when ``marks`` were made, whatever happened since."""
        return self._events_at(self._changed_since(marks))

    def differences(self, old: Document, keys: Iterable[str] | None = None) -> Iterator[Event | None]:
        """An event for each key, or each of ``keys``, that shows something else than in ``old``, with ``None`` between
        the steps of the work. What happens to this document meanwhile may be seen or not; ``old`` must not change."""
        return differences(old._root, lambda: self._root, keys)

    def release(self) -> bool:
        """Empty a document that is no longer used, one top-level key at a time, so that other threads can run in
        between. Events that were not read yet keep their values. Returns ``True``."""
        self._tell()
        while self._root.children:
            self._root.children.popitem()
        return True

    def _changed_since(self, marks: Mapping[str, Any]) -> list[str]:
        now = {key: self._root.shown(key) for key in self.live_keys()}
        return [key for key in dict.fromkeys((*marks, *now)) if not self._is_marked(marks.get(key), now.get(key))]

    def _is_marked(self, mark: Any, store: Store | None) -> bool:
        """Whether ``mark`` was made of what ``store`` shows now."""
        if mark is None or store is None:
            return False  # at least one of both is there
        return bool(mark[0] == store.kind and store.shows(mark[1], self.actors))

    def _events_at(self, keys: Iterable[str]) -> list[Event]:
        return [event_at(self._root, (key,), self.actors, "", False) for key in keys]

    def __repr__(self) -> str:
        return f"Document({self.actor!r}, {self.clock!r})"
