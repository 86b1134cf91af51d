"""What the journal of a task says about its children."""

from __future__ import annotations

from dataclasses import dataclass, field

from mesh.work.tasks.journal.entries import ChildEnded, ChildStarted


@dataclass(frozen=True, slots=True)
class ChildTask:
    """One of ``TaskStatus.children``. ``name`` is its name in the parent, and ``task`` that of its function.

    ``state`` is the state in which it ended. It is None until the parent has seen that; ``node.task(id)`` knows more.
    """

    name: str
    id: str
    task: str
    detached: bool
    state: str | None


@dataclass(slots=True)
class Child:
    """What a journal has of a child. ``joins``: the waits in which the function has seen its end.
    ``former_end``: the last known one that a retry of the parent has set aside."""

    started: ChildStarted
    is_created: bool = False
    is_given_up: bool = False
    end: ChildEnded | None = None
    former_end: ChildEnded | None = None
    joins: set[str] = field(default_factory=set)


class ChildRecords(dict[str, Child]):
    """The children of one task, by name. ``attached``: those that are open, and not detached."""

    __slots__ = ("attached",)

    def __init__(self) -> None:
        self.attached: dict[str, Child] = {}

    def created(self) -> list[ChildTask]:
        """Those that are known to exist, in the order of their submission."""
        found = ((each.started, each.end) for each in self.values() if each.is_created)
        return [
            ChildTask(it.name, it.id, it.task, it.is_detached, None if end is None else end.state) for it, end in found
        ]

    def start(self, entry: ChildStarted) -> None:
        """A child with another id replaces the one of that name."""
        child = self.get(entry.name)
        if child is None or child.started.id != entry.id:
            child = self[entry.name] = Child(entry)
        child.started = entry
        if not entry.is_detached and child.end is None:
            self.attached[entry.name] = child

    def end(self, entry: ChildEnded) -> bool:
        """Returns whether it counts: only the first end of the current child of that name does."""
        child = self.get(entry.name)
        if child is None or child.started.id != entry.id or child.end is not None:
            return False
        child.end = entry
        self.attached.pop(entry.name, None)
        return True

    def reopen(self) -> None:
        """The parent is retried: forget each end without a result from which nothing that stays has followed."""
        for name, child in self.items():
            if child.end is not None and child.end.state != "completed" and not (child.joins or child.is_given_up):
                child.former_end = child.former_end if child.end.state == "unknown" else child.end
                child.end = None
                if not child.started.is_detached:
                    self.attached[name] = child
