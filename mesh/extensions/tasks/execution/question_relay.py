"""Copies the open questions and the hold of a child into its parent's journal. Level by level they reach the root."""

from __future__ import annotations

from msgspec import Raw
from msgspec.structs import replace

from mesh.extensions.tasks.execution.ownership import Ownership
from mesh.extensions.tasks.journal.child_questions import name_in_parent
from mesh.extensions.tasks.journal.entries import NOTHING, Asked, ChildAnswered, ChildAsked, ChildHeld, QuestionId
from mesh.extensions.tasks.journal.interface import Source
from mesh.extensions.tasks.journal.status import Status


async def relay_questions(own: Ownership, name: str, child: Status, source: Source) -> None:
    """Make the task of ``own`` show what its child ``name`` asks now. ``source`` reads the journal of that child."""
    shown = own.journal.status.child_questions.open_of(name)
    asking = {name_in_parent(name, asked.name): asked for asked in child.asking}
    entries: list[ChildAsked | ChildAnswered] = []
    for key, question in shown.items():
        if key in asking and _id_of(asking[key], child) == question.origin.question:
            del asking[key]
            continue
        answer = child.answer_to(key.removeprefix(name_in_parent(name, "")))
        if answer is None:
            entries.append(ChildAnswered(key))
        else:
            entries.append(ChildAnswered(key, answer.stored, answer.by, answer.is_parts))
    for key, asked in asking.items():
        copy = replace(asked, name=key, text=asked.text or asked.name, stored=NOTHING)
        entries.append(ChildAsked(name, _id_of(asked, child), copy, asked.stored))
    for entry in entries:
        # A reference to a large value is valid only in the record of the child.
        stored = Raw(await source.load(entry.stored))
        own.flush_reports()
        await own.journal.write(replace(entry, stored=stored))
    await _relay_hold(own, name, child)


async def _relay_hold(own: Ownership, name: str, child: Status) -> None:
    """A held task waits for a person too, who may only look at the root."""
    held = child.id if child.call_records.hold else child.child_records.first_held
    if held != own.journal.status.child_records.held.get(name, ""):
        own.flush_reports()
        await own.journal.write(ChildHeld(name, held))


def _id_of(asked: Asked, child: Status) -> QuestionId:
    return child.origin_of(asked.name) or QuestionId(child.id, asked.name, child.refused_answers.get(asked.name, 0))
