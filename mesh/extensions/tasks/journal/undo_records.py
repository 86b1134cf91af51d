"""What the journal of a task records about its undos: the compensating tasks of a saga (Garcia-Molina, Salem 1987)."""

from dataclasses import dataclass, field

from gossamer.mesh.extensions.tasks.journal.entries import Reached, UndoEnded, UndoRecorded


@dataclass(slots=True)
class UndoRecords:
    """The undos of one task, by the ids that they get as tasks. No retry or checkpoint removes one."""

    recorded: dict[str, UndoRecorded] = field(default_factory=dict)
    calls: set[tuple[str, bytes]] = field(default_factory=set)  # the operation and the fingerprint of each
    pending: list[UndoRecorded] = field(default_factory=list)  # a stack of those that are neither ended nor discarded
    started: str = ""  # the last one whose task may exist
    ends: dict[str, UndoEnded] = field(default_factory=dict)
    reached: dict[str, tuple[str, ...]] = field(default_factory=dict)  # by ``once``, the nodes that may still serve it

    def add(self, entry: UndoRecorded) -> None:
        self.recorded[entry.id] = entry
        self.calls.add((entry.operation, entry.fingerprint))
        self.pending.append(entry)

    def note_reached(self, entry: Reached) -> None:
        if entry.nodes:
            self.reached[entry.name] = entry.nodes
        else:
            self.reached.pop(entry.name, None)

    def is_next(self, id: str) -> bool:
        return bool(self.pending) and self.pending[-1].id == id

    def end(self, entry: UndoEnded) -> None:
        self.pending.pop()
        self.ends[entry.id] = entry

    def discard(self) -> None:
        """Run no further undo. One that has started stays until its task has ended."""
        self.pending = [undo for undo in self.pending if undo.id == self.started]

    def state_of(self, id: str) -> str:
        """Return "recorded", "running", "discarded", or the state in which its task has first ended."""
        if id in self.ends:
            return self.ends[id].state
        if id == self.started:
            return "running"
        was_discarded = not self.pending or self.pending[0].id != next(iter(self.recorded))
        return "discarded" if was_discarded else "recorded"
