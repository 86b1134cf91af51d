"""Computes the events of a change: plain values at paths. Applying them to the old value gives the new one."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial, wraps
from itertools import pairwise
from typing import Any

from crdt.core.actors import ActorTable
from crdt.core.causal import Store
from crdt.core.event import EAGER_ELEMENTS_MAX, Event
from crdt.core.marks import DEFAULT_MARKS, is_reserved, subject_of
from crdt.core.path import Path, Route, Step, as_keys, is_deep, resolved
from crdt.core.value import Value
from crdt.engine.change import Change
from crdt.engine.tree import find
from crdt.sequence.nested import ListStore
from crdt.sequence.purge import Purge
from crdt.types.map import MapStore

__all__ = ["Conflict", "Event", "Events", "conflicts_under", "event_at", "events_at", "fold", "touched"]

Touch = tuple[Path | Route, str, int]  # where a change wrote, its actor, and its sequence number


@dataclass(frozen=True, slots=True)
class Conflict:
    """Concurrent writes at ``path``. ``shown`` is the visible value; ``others`` are kept until a write that has seen
    them.

    ``types`` names the types at that place, the visible one first. There are several if replicas concurrently created
    values of different types.
    """

    path: tuple[str | int, ...]
    types: tuple[str, ...]
    shown: Value
    others: tuple[Value, ...]


def event_at(root: MapStore, path: tuple[Step, ...], names: ActorTable, origin: str, local: bool) -> Event:
    """The event for a change at ``path``: at the deepest place along it that an observer can see."""
    node: Store = root
    shown: list[str | int] = []
    for step in path:
        if type(step) is str and isinstance(node, MapStore):
            below = node.shown(step)
            shown.append(step)
            if below is None:
                return Event(path[0], tuple(shown[1:]), "delete", None, origin, local, False)  # type: ignore[arg-type]
            node = below
        elif type(step) is tuple and isinstance(node, ListStore):
            held = node.content_of(step)
            if held is None or len(held) == 1:
                break  # it went with this change, or is only there since: told as a change of the list
            shown.append(node.index_of_name(step))
            node = node.object_of(held, step)
        else:
            break  # something of another type is shown
    assert shown, "a path has at least one key"
    key, place = path[0], tuple(shown[1:])
    if node.size() > EAGER_ELEMENTS_MAX:
        return Event(key, place, node.kind, None, origin, local, later=partial(node.value, names))  # type: ignore[arg-type]
    return Event(key, place, node.kind, node.value(names), origin, local)  # type: ignore[arg-type]


def events_at(root: MapStore, touched: Iterable[Touch], names: ActorTable, own: str) -> list[Event]:
    """Events for paths that were touched, by whom: each place and origin once, with the values as they are now."""
    by_path: dict[tuple[Path | Route, str], Event] = {}
    events: dict[tuple[str, tuple[str | int, ...], str], Event] = {}
    seqs_of: dict[int, list[int]] = {}  # by the id of an event
    for path, origin, seq in touched:
        event = by_path.get((path, origin))
        if event is None:
            steps: tuple[Step, ...] = (path,) if type(path) is str else path  # type: ignore[assignment]
            event = event_at(root, steps, names, origin, origin == own)
            event = by_path[path, origin] = events.setdefault((event.key, event.path, origin), event)
        event.seqs = seqs = seqs_of.setdefault(id(event), [seq])
        if seqs[-1] != seq:  # the values inside one transaction were never visible
            seqs.append(seq)
    return list(events.values())


def touched(root: MapStore, changes: Iterable[Change]) -> Iterator[Touch]:
    """Where these wrote, and who. Forgetting counts only where it may have changed what shows."""
    for change in changes:
        for op in change.ops:
            if op.shows or isinstance(op, Purge):
                path: Any = op.path
                key = path if path.__class__ is str else path[0]
                if is_reserved(key):
                    if key != DEFAULT_MARKS:  # a mark alone can change a record
                        yield subject_of(as_keys(path)), change.actor, change.seq
                    continue
                if path.__class__ is tuple and is_deep(path):
                    path = resolved(as_keys(path), [change.actor, *change.names])
                purged = None if op.shows or op.store is None else find(root, as_keys(path), op.store)
                is_displaced = purged is not None and change.seq <= purged.displaced <= change.last
                if op.shows or is_displaced or change.actor in root.names.unasked:
                    yield path, change.actor, change.seq


class Events(list[Event]):
    """A list of the events of some changes, made when it is first looked at.

    It shows values as they were right after those changes: the document lets it ``fill`` before it changes again, if
    anybody still holds it then.
    """

    __slots__ = ("__weakref__", "pending")

    # The document's root, actors and own actor, and the changes; ``None`` once the list is made. It is set after the
    # list is created, since an ``__init__`` would add a tenth to the time of a received change.
    pending: tuple[MapStore, ActorTable, str, Sequence[Change]] | None

    def fill(self) -> None:
        """Make them, of what the document shows now."""
        if self.pending is None:
            return
        (root, names, own, changes), self.pending = self.pending, None
        places = [*touched(root, changes)]
        if len(places) == 1:  # mostly
            ((path, origin, _),) = places
            steps: Any = (path,) if type(path) is str else path
            list.append(self, event_at(root, steps, names, origin, origin == own))
        else:
            list.extend(self, events_at(root, places, names, own))

    def copy(self) -> list[Event]:
        return [*self]

    def __radd__(self, other: list[Event]) -> list[Event]:
        return [*other, *self]

    def __reduce_ex__(self, protocol: Any) -> Any:
        return list, ([*self],)


def _looking(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def look(self: Events, *args: Any, **named: Any) -> Any:
        for each in (self, *args):
            if type(each) is Events and each.pending is not None:
                each.fill()
        return method(self, *args, **named)

    return look


AS_THEY_ARE = ("__new__", "__init__", "__hash__", "__getattribute__", "__sizeof__", "__class_getitem__", "copy")
for _name, _method in vars(list).items():
    if callable(_method) and _name not in AS_THEY_ARE:
        setattr(Events, _name, _looking(_method))


def conflicts_under(node: Store, names: ActorTable, above: tuple[str | int, ...] = ()) -> list[Conflict]:
    """All conflicts, by path in canonical order."""
    found: list[Conflict] = []
    places: list[tuple[str | int, list[Store]]] = []
    if isinstance(node, MapStore):
        keys = node.live_keys() if node.paged is None else node.notable_keys()
        places = [(key, node.live(key)) for key in keys]
    elif isinstance(node, ListStore):
        places = [(at, node.table().live(name)) for at, (_, name) in enumerate(node.shown()) if name is not None]
    for step, live in places:
        path = (*above, step)
        if not live:
            continue
        others: list[Any] = live[0].others(names)
        for each in live[1:]:
            if not each.is_default():
                others += [each.value(names), *each.others(names)]
        if others:
            found.append(Conflict(path, tuple(each.kind for each in live), live[0].value(names), tuple(others)))
        for each in live:
            found += conflicts_under(each, names, path)
    return found


def fold(value: dict[str, Value], events: Iterable[Event]) -> dict[str, Value]:
    """Apply ``events`` to the plain dict ``value`` in place, and return it.

    A map that becomes empty is removed, as it is from a document's value.
    """
    for event in events:
        path = (event.key, *event.path)
        node: Any = value
        for step, following in pairwise(path):
            below = _within(node, step)
            if not isinstance(below, list if type(following) is int else dict):
                if not event.present or type(following) is int or type(node) is list:
                    break  # that list comes by itself
                below = node[step] = {}
            node = below
        else:
            last = path[-1]
            if not event.present:
                node.pop(last, None)
            elif type(node) is dict or _within(node, last) is not None:
                node[last] = event.value
    return value


def _within(node: Any, step: str | int) -> Any:
    """What is at ``step`` of a dict or list, if anything is."""
    if type(node) is dict:
        return node.get(step)
    return node[step] if step < len(node) else None  # type: ignore[operator]
