"""The signals of a task. Each one is queued, or is the outcome of exactly one call of ``ctx.receive``."""

from collections import defaultdict, deque
from collections.abc import Container, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from gossamer.mesh.extensions.tasks.journal.entries import Received, Receiving, Signaled
from gossamer.mesh.extensions.tasks.journal.large_values import large_of

QUEUED_MAX = 1000  # signals that a task has not received; a guess, far above a burst of webhooks
QUEUED_BYTES_MAX = 16 << 20


class Signal(NamedTuple):
    position: int  # of its entry in the journal
    entry: Signaled


def size_of(entry: Signaled) -> int:
    large = large_of(entry.stored)
    return len(entry.stored) if large is None else large.size


@dataclass(slots=True)
class Inbox:
    """The part of a status that follows from signals."""

    queued: dict[str, Signal] = field(default_factory=dict)  # by id, the oldest first
    taken: dict[str, Signal] = field(default_factory=dict)  # by operation
    waits: dict[str, Receiving] = field(default_factory=dict)  # by operation, until it has an outcome
    saved_counts: dict[str, int] = field(default_factory=dict)  # see ``Checkpoint.signals``
    _queued_bytes: int = 0

    def has_space_for(self, entry: Signaled) -> bool:
        return len(self.queued) < QUEUED_MAX and self._queued_bytes + size_of(entry) <= QUEUED_BYTES_MAX

    def add(self, signal: Signal) -> None:
        self.queued[signal.entry.id] = signal
        self._queued_bytes += size_of(signal.entry)

    def named(self, name: str) -> Iterator[Signaled]:
        """Return the queued signals of that name, the oldest first."""
        return (signal.entry for signal in self.queued.values() if signal.entry.name == name)

    def share_out(self, calls: dict[str, str], ended: Container[str]) -> dict[str, Signal]:
        """Return the signal that each of these calls has taken or will take. ``calls`` has the name for each."""
        queues: defaultdict[str, deque[Signal]] = defaultdict(deque)
        for signal in self.queued.values():
            queues[signal.entry.name].append(signal)
        signals = {call: self.taken[call] for call in calls if call in self.taken}
        for call, name in calls.items():
            if call not in ended and queues[name]:
                signals[call] = queues[name].popleft()
        return signals

    def remove(self, id: str) -> Signal | None:
        signal = self.queued.pop(id, None)
        if signal is not None:
            self._queued_bytes -= size_of(signal.entry)
        return signal

    def take(self, entry: Received) -> Signal | None:
        """Give a signal to an operation, and return it. Returns None if it is not queued."""
        signal = self.remove(entry.id)
        if signal is not None:
            self.taken[entry.operation] = signal
        return signal

    def put_back(self, operations: list[str]) -> None:
        """Queue the signals of ``operations`` again, in their former order, since these have lost their outcomes."""
        for operation in operations:
            self.add(self.taken.pop(operation))
        self.queued = dict(sorted(self.queued.items(), key=lambda item: item[1].position))
