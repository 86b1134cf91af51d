"""Selects the events that a watcher has yet to get, also after a majority has replaced entries of the journal.

The numbers of the new history are then partly used up. Renumbering its events would make ``events(after)`` skip some.
So the values of steps among them can only come under the last number, which a watcher must ask for: it may use the
number as a key. The tries of the old history are voided in any case.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

from gossamer.mesh.extensions.tasks.journal.status import TaskEvent


class _EventId(NamedTuple):
    """Two histories may use the same number, but not for different values of the same owner."""

    seq: int
    epoch: int
    node: str

    @classmethod
    def of(cls, event: TaskEvent) -> _EventId:
        return cls(event.seq, event.epoch, event.node)


class EventCursor:
    """The position of one watcher, who wants the events with a number above ``after``."""

    def __init__(self, after: int, *, repeat_seq: bool) -> None:
        self.has_skipped = False  # a value of a step was left out, because its number was used up
        self._after = after
        self._repeat_seq = repeat_seq
        self._last_seq = after
        self._last_values: dict[tuple[str, int], _EventId] = {}  # of each try whose values the watcher keeps
        self._unreported: dict[tuple[str, int], None] = {}  # void tries, for the next event that it gets

    def rebase(self, history: Sequence[TaskEvent]) -> None:
        """Void the tries with a delivered value that the new ``history`` lacks."""
        present = {(event.step_try, _EventId.of(event)) for event in history}
        self._void([step_try for step_try, last in self._last_values.items() if (step_try, last) not in present])

    def select(self, events: Sequence[TaskEvent], *, is_at_end: bool) -> list[TaskEvent]:
        """Return what the watcher gets of the next ``events``. With ``is_at_end``, the last one ends the task."""
        void_tries = {step_try for event in events for step_try in event.voided}
        selected = []
        for event in events:
            if event.seq > self._after:
                self._void(event.voided)
            if event.seq > self._last_seq:
                selected.append(self._deliver(event, event.seq))
            elif is_at_end and event is events[-1] and self._last_seq > self._after:
                # The new history is shorter. Under its own number the end would be taken for a repeat.
                selected.append(self._deliver(event, self._last_seq + 1))
            elif self._is_missed(event) and event.step_try not in void_tries:
                if self._repeat_seq:
                    selected.append(self._deliver(event, self._last_seq))
                else:
                    self.has_skipped = True
        return selected

    def _is_missed(self, event: TaskEvent) -> bool:
        if event.step_try is None:
            return False
        last = self._last_values.get(event.step_try)
        return event.seq > (self._after if last is None else last.seq)

    def _void(self, tries: Iterable[tuple[str, int]]) -> None:
        for step_try in tries:
            self._last_values.pop(step_try, None)
            self._unreported[step_try] = None

    def _deliver(self, event: TaskEvent, seq: int) -> TaskEvent:
        if event.step_try is not None:
            self._last_values[event.step_try] = _EventId.of(event)
        self._last_seq = seq
        voided = tuple(self._unreported)
        self._unreported.clear()
        return event if (seq, voided) == (event.seq, event.voided) else replace(event, seq=seq, voided=voided)
