"""Keeps a late answer from answering the next question of a task.

An A2A message does not say which question it answers. So gateways note with the task which questions they have shown
to its caller, and an answer counts only for one of these. The first question needs no note, since none came before it.
"""

from __future__ import annotations

from contextlib import suppress
from hashlib import blake2b
from typing import TYPE_CHECKING

from mesh.base.errors import MeshError
from mesh.gateway.a2a.task_view import View

if TYPE_CHECKING:
    from mesh.tasks.entries import Asked
    from mesh.tasks.handle import TaskHandle
    from mesh.tasks.status import Status

NOTED_MAX = 500  # questions of one task, which take half the space for notes; later ones count as shown


def next_question(status: Status) -> Asked | None:
    """Return the question that a message answers, also while the task moves to another node."""
    unanswered = (
        each for name, each in status.questions.items() if name not in status.outcomes and name not in status.cancelled
    )
    return None if status.is_over else status.question or next(unanswered, None)


def is_open(task: TaskHandle, view: View) -> bool:
    """Whether the task still waits for an answer to the question that ``view`` shows."""
    return view.takes_answer and any(each.name == view.question for each in task.known.open_questions)


def was_shown(task: TaskHandle, asked: Asked) -> bool:
    """Whether the caller may have seen this question, or cannot mean another one."""
    questions = task.known.questions
    return asked.name == next(iter(questions)) or len(questions) > NOTED_MAX or _note_for(asked) in task.notes


async def note_shown(task: TaskHandle, view: View) -> None:
    """Call this before ``view`` is sent to the caller. If it fails, the caller has to read the task again."""
    if is_open(task, view) and not view.has_executor_event:
        asked = task.known.questions[view.question]
        if not was_shown(task, asked):
            with suppress(MeshError):
                await task.note(_note_for(asked), True)


def _note_for(asked: Asked) -> str:
    return "a2a/q" + blake2b(asked.name.encode(), digest_size=4).hexdigest()
