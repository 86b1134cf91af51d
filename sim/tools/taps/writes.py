"""Records an app's writes to spaces and stores, with key and value."""

from collections.abc import Iterable, Mapping
from operator import length_hint
from typing import Any

from gossamer.crdt.core.event import Event
from gossamer.crdt.engine.change import Change
from gossamer.mesh.core.handles import OWN_SPACES
from gossamer.mesh.state.replica.replica import Replica
from gossamer.mesh.state.store import Store
from gossamer.sim.tools.taps.timeline import EVENTS_MAX, Timeline, brief, machine_of

LARGE_ELEMENTS_MAX = 1_000_000  # read from large collections in one run; to read each in full would be quadratic


def is_internal(name: str) -> bool:
    """Whether a space or a store belongs to the mesh itself, in any namespace."""
    return name.startswith(OWN_SPACES) or name.partition("/")[2].startswith(OWN_SPACES)


class Writes:
    """Adds an event for each write, and keeps its text so that the frames which carry it can be described."""

    def __init__(self, timeline: Timeline) -> None:
        self.changes: dict[tuple[str, str, int], str] = {}  # by stream, actor and sequence number
        self._timeline = timeline
        self._elements_read = 0
        timeline.before(Replica, "_on_change", self._on_change)
        timeline.after(Store, "update", self._on_stored)

    def _on_change(self, replica: Replica, change: Change) -> None:
        if is_internal(replica.title):
            return
        for event in replica.doc.events_of(change):
            place = event.key + "".join(f"[{step!r}]" for step in event.path)
            text = f"{place} {self._effect(event)}"
            self._timeline.add("change", f"{replica.title}: {text}", machine_of(replica.services.env))
            if len(self.changes) < EVENTS_MAX:
                self.changes.setdefault((replica.name, change.actor, change.seq), text)

    def _effect(self, event: Event) -> str:
        if not event.present:
            return "deleted"
        if event._later is not None:
            if self._elements_read >= LARGE_ELEMENTS_MAX:
                return f"changed (a large {event.type})"
            self._elements_read += length_hint(event.value)
        return f"= {brief(event.value)}"

    def _on_stored(self, _: None, store: Store, changes: Mapping[str, Any], delete: Iterable[str] = ()) -> None:
        if is_internal(store.name):
            return
        for key in [delete] if isinstance(delete, str) else delete:
            self._timeline.add("change", f"store {store.name}: {key} deleted")
        for key, value in changes.items():
            self._timeline.add("change", f"store {store.name}: {key} = {brief(value)}")
