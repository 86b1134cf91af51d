"""Computes the events of a change: plain values at paths. Applying them to the old value gives the new one.

Events are read from the state and not from the operations, since an operation may lose against a concurrent one.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial, wraps
from itertools import pairwise
from typing import Any

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.causal import Store
from gossamer.crdt.core.event import EAGER_ELEMENTS_MAX, Event
from gossamer.crdt.core.marks import DEFAULT_MARKS, OPTIONS, is_reserved, subject_of
from gossamer.crdt.core.path import Path, Route, Step, as_keys, is_deep, resolved
from gossamer.crdt.core.value import Value
from gossamer.crdt.engine.change import Change
from gossamer.crdt.engine.tree import find
from gossamer.crdt.sequence.nested import ListStore
from gossamer.crdt.sequence.purge import Purge
from gossamer.crdt.types.map import MapStore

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
    """Return the event for a write to ``path``, at the deepest place on it that is visible."""
    node: Store = root
    shown: list[str | int] = []
    for step in path:
        if type(step) is str and isinstance(node, MapStore):
            child = node.shown(step)
            shown.append(step)
            if child is None:
                return Event(path[0], tuple(shown[1:]), "delete", None, origin, local, False)  # type: ignore[arg-type]
            node = child
        elif type(step) is tuple and isinstance(node, ListStore):
            marker = node.content_of(step)
            if marker is None or len(marker) == 1:
                break  # the element is removed or revived, so the indices may have shifted: report the whole list
            shown.append(node.index_of_name(step))
            node = node.object_of(marker, step)
        else:
            break  # an object of another type hides the one that was written
    assert shown, "path must have at least one key"
    key = path[0]
    place = tuple(shown[1:])
    if node.size() > EAGER_ELEMENTS_MAX:
        return Event(key, place, node.kind, None, origin, local, later=partial(node.value, names))  # type: ignore[arg-type]
    return Event(key, place, node.kind, node.value(names), origin, local)  # type: ignore[arg-type]


def events_at(root: MapStore, touched: Iterable[Touch], names: ActorTable, own: str) -> list[Event]:
    """Return one event for each place and origin in ``touched``, with the current value."""
    by_path: dict[tuple[Path | Route, str], Event] = {}
    events: dict[tuple[str, tuple[str | int, ...], str], Event] = {}
    seqs_of: dict[int, list[int]] = {}  # by the id of an event
    for path, origin, seq in touched:
        event = by_path.get((path, origin))
        if event is None:
            steps: tuple[Step, ...] = (path,) if type(path) is str else path  # type: ignore[assignment]
            event = event_at(root, steps, names, origin, origin == own)
            event = events.setdefault((event.key, event.path, origin), event)  # several paths can lead to one place
            by_path[path, origin] = event
        seqs = seqs_of.setdefault(id(event), [seq])
        event.seqs = seqs
        if seqs[-1] != seq:  # the values inside one transaction were never visible
            seqs.append(seq)
    return list(events.values())


def touched(root: MapStore, changes: Iterable[Change]) -> Iterator[Touch]:
    """Yield the paths that ``changes`` have written. A purge counts only if it may have changed a visible value."""
    for change in changes:
        for op in change.ops:
            if op.shows or isinstance(op, Purge):
                path: Any = op.path
                key = path if path.__class__ is str else path[0]
                if is_reserved(key):
                    if key != DEFAULT_MARKS and path[1:2] != (OPTIONS,):  # a mark alone can change a record
                        yield subject_of(as_keys(path)), change.actor, change.seq
                    continue
                if path.__class__ is tuple and is_deep(path):
                    path = resolved(as_keys(path), [change.actor, *change.names])
                # A purge normally discards only tombstones. It is visible if it has moved elements to the root, or if
                # its author purges visible elements (see ``sequence.purge``).
                purged = None if op.shows or op.store is None else find(root, as_keys(path), op.store)
                is_displaced = purged is not None and change.seq <= purged.displaced <= change.last
                if op.shows or is_displaced or change.actor in root.names.unasked:
                    yield path, change.actor, change.seq


class Events(list[Event]):
    """The events of some changes, as a list that is computed when it is first read.

    It has the values from right after those changes. If the caller still holds it, the document calls ``fill`` before
    it changes again.
    """

    __slots__ = ("__weakref__", "pending")

    # The document's root, actors and own actor, and the changes; ``None`` once the list is made. It is set after the
    # list is created, since an ``__init__`` would add a tenth to the time of a received change.
    pending: tuple[MapStore, ActorTable, str, Sequence[Change]] | None

    def fill(self) -> None:
        """Compute the events from the current state, unless that was done."""
        if self.pending is None:
            return
        root, names, own, changes = self.pending
        self.pending = None
        places = [*touched(root, changes)]
        if len(places) == 1:  # the usual case has no duplicates to remove
            path, origin, _ = places[0]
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


def _filling_first(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def wrapper(self: Events, *args: Any, **named: Any) -> Any:
        for operand in (self, *args):
            if type(operand) is Events and operand.pending is not None:
                operand.fill()
        return method(self, *args, **named)

    return wrapper


# The methods of ``list`` read its storage directly, so each of them needs a wrapper.
_UNWRAPPED = ("__new__", "__init__", "__hash__", "__getattribute__", "__sizeof__", "__class_getitem__", "copy")
for _name, _method in vars(list).items():
    if callable(_method) and _name not in _UNWRAPPED:
        setattr(Events, _name, _filling_first(_method))


def conflicts_under(node: Store, names: ActorTable, above: tuple[str | int, ...] = ()) -> list[Conflict]:
    """Return the conflicts below ``node``, whose path is ``above``, in the same order on all replicas."""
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
        visible, *hidden = live
        others: list[Any] = visible.others(names)
        for store in hidden:
            if not store.is_default():
                others += [store.value(names), *store.others(names)]
        if others:
            found.append(Conflict(path, tuple(store.kind for store in live), visible.value(names), tuple(others)))
        for store in live:
            found += conflicts_under(store, names, path)
    return found


def fold(value: dict[str, Value], events: Iterable[Event]) -> dict[str, Value]:
    """Apply ``events`` to the plain dict ``value`` in place, and return it.

    A map that loses its last key is removed too, because the document reports that as the removal of the map.
    """
    for event in events:
        path = (event.key, *event.path)
        node: Any = value
        for step, following in pairwise(path):
            child = _within(node, step)
            expected = list if type(following) is int else dict
            if not isinstance(child, expected):
                if not event.present or expected is list or type(node) is list:
                    break  # there is nothing to remove, or the list has an event of its own
                child = node[step] = {}
            node = child
        else:
            last = path[-1]
            if not event.present:
                node.pop(last, None)
            elif type(node) is dict or _within(node, last) is not None:
                node[last] = event.value
    return value


def _within(node: Any, step: str | int) -> Any:
    """Return the item of a dict or list at ``step``, or None."""
    if type(node) is dict:
        return node.get(step)
    return node[step] if step < len(node) else None  # type: ignore[operator]
