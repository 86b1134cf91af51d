"""Keeps a late answer from answering the next question of a task.

An A2A answer does not say which question it is for. So gateways note with the task which questions they have shown to
its caller, and an answer counts only for one of these. The first question needs no note, since none came before it.
"""

from __future__ import annotations

from contextlib import suppress
from hashlib import blake2b
from typing import TYPE_CHECKING

from gossamer.mesh.base.errors import MeshError

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.api.handle import TaskHandle

NOTED_MAX = 500  # questions of one task, which take half the space for notes; later ones count as shown


def was_shown(task: TaskHandle, question: str) -> bool:
    """Whether the caller may have seen this question, or cannot mean another one."""
    status = task.known
    questions = [*status.question_records.own, *status.question_records.of_children]
    # If the task and a child have both asked, this list does not show which question came first.
    is_first = question == questions[0] and not (status.question_records.own and status.question_records.of_children)
    return is_first or len(questions) > NOTED_MAX or _note_for(question) in task.notes


async def note_question(task: TaskHandle, question: str) -> None:
    """Record a question as shown, before it is sent. If this fails, the caller has to read the task again."""
    if not was_shown(task, question):
        with suppress(MeshError):
            await task.note(_note_for(question), True)


def _note_for(question: str) -> str:
    return "a2a/q" + blake2b(question.encode(), digest_size=4).hexdigest()
