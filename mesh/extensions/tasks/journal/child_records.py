"""What the journal of a task records about its children, and the questions of theirs that it shows as its own.

Those questions are copies, which only the owner writes. An answer goes to the journal of the task that asks, so that
one answer counts, at whichever level of the tree it is given.
"""

from collections.abc import Container
from dataclasses import dataclass, field

from msgspec.structs import replace

from gossamer.mesh.extensions.tasks.journal.entries import (
    Asked,
    ChildAnswered,
    ChildAsked,
    ChildEnded,
    ChildHeld,
    ChildStarted,
)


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
    """The state of one child, as its parent has recorded it."""

    started: ChildStarted
    is_created: bool = False
    is_given_up: bool = False
    end: ChildEnded | None = None
    former_end: ChildEnded | None = None  # the last known end before a retry, to report if the child was removed
    joins: set[str] = field(default_factory=set)  # the waits in which the function has seen the end


class ChildRecords(dict[str, Child]):
    """The children of one task, by name. ``attached`` has those that have not ended and are not detached."""

    __slots__ = ("attached", "held")

    def __init__(self) -> None:
        self.attached: dict[str, Child] = {}
        self.held: dict[str, str] = {}  # by the name of an open child: see ``ChildHeld``

    @property
    def first_held(self) -> str:
        """The id of a descendant that is held, or ""."""
        return next(iter(self.held.values()), "")

    def note_hold(self, entry: ChildHeld) -> None:
        if entry.task:
            self.held[entry.name] = entry.task
        else:
            self.held.pop(entry.name, None)

    def created(self) -> list[ChildTask]:
        """Return the children that are known to exist, in the order of their submission."""
        tasks = []
        for child in self.values():
            if child.is_created:
                started = child.started
                state = None if child.end is None else child.end.state
                tasks.append(ChildTask(started.name, started.id, started.task, started.is_detached, state))
        return tasks

    def start(self, entry: ChildStarted) -> None:
        """Add or update a child. One with another id replaces the child of that name."""
        child = self.get(entry.name)
        if child is None or child.started.id != entry.id:
            child = Child(entry)
            self[entry.name] = child
        child.started = entry
        if not entry.is_detached and child.end is None:
            self.attached[entry.name] = child

    def end(self, entry: ChildEnded) -> bool:
        """Record the end of a child, and return whether it counts."""
        child = self.get(entry.name)
        if child is None or child.started.id != entry.id:
            return False
        if child.end is not None:
            # The function may have seen the first end, and a replay must see the same one.
            return False
        child.end = entry
        self.held.pop(entry.name, None)
        self.attached.pop(entry.name, None)
        return True

    def accept_losses(self) -> bool:
        """Let the next replay create the lost children again, under their ids. Return whether there are any."""
        lost = [child for child in self.values() if child.started.is_lost and child.is_created and child.end is None]
        for child in lost:
            child.is_created = False
        return bool(lost)

    def reopen(self, among: Container[str]) -> None:
        """Forget the ends of the children that may run again, now that the parent is retried."""
        for name, child in self.items():
            if name not in among or child.end is None or child.end.state == "completed":
                continue
            # The function has handled this failure, or has cancelled the child itself. With another end, a replay
            # could take another branch than the recorded one.
            if child.joins or child.is_given_up:
                continue
            # "unknown" only means that the child was removed, and must not replace its real error.
            if child.end.state != "unknown":
                child.former_end = child.end
            child.end = None
            # Otherwise a child that runs again would outlive its parent.
            if not child.started.is_detached:
                self.attached[name] = child


@dataclass(slots=True)
class ChildQuestion:
    """The copy of a descendant's question. ``asked`` is the question as this task shows it."""

    origin: ChildAsked
    asked: Asked
    answer: ChildAnswered | None = None


def name_in_parent(child: str, question: str) -> str:
    """Return the name under which a parent shows a question. Its children may all ask the same one."""
    return f"{child}/{question}"


class ChildQuestions(dict[str, ChildQuestion]):
    """All copies, by their name in this task. ``open`` has those that wait for an answer, the oldest first."""

    __slots__ = ("open",)

    def __init__(self) -> None:
        self.open: dict[str, ChildQuestion] = {}

    def ask(self, entry: ChildAsked) -> Asked:
        """Open a question, and return it."""
        asked = replace(entry.asked, stored=entry.stored)
        question = ChildQuestion(entry, asked)
        self[asked.name] = question
        self.open[asked.name] = question
        return asked

    def close(self, entry: ChildAnswered) -> bool:
        """Close a question, and return whether it was open."""
        question = self.open.pop(entry.name, None)
        if question is not None and entry.by is not None:
            question.answer = entry
        return question is not None

    def open_of(self, child: str) -> dict[str, ChildQuestion]:
        """Return the open questions that came from this child."""
        return {name: question for name, question in self.open.items() if question.origin.child == child}

    def withdraw(self, child: str) -> None:
        """Close the questions of a child that has ended."""
        for name in self.open_of(child):
            del self.open[name]
