"""The questions of its descendants that a task shows as its own.

These are copies, which only the owner writes. An answer goes to the journal of the task that asks, so that one answer
counts, at whichever level of the tree it is given.
"""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from mesh.extensions.tasks.journal.entries import Asked, ChildAnswered, ChildAsked


@dataclass(slots=True)
class ChildQuestion:
    """One copy. ``asked`` is the question as this task shows it."""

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
