"""Tracks which question of a task an A2A client has seen, since the client's next message answers that one."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gossamer.mesh.integrations.a2a.task_view import View
from gossamer.mesh.integrations.gateway.base.shown_questions import note_question

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.api.handle import TaskHandle


def is_open(task: TaskHandle, view: View) -> bool:
    """Whether the task still waits for an answer to the question that ``view`` shows."""
    return view.takes_answer and any(each.name == view.question for each in task.known.open_questions)


async def note_shown(task: TaskHandle, view: View) -> None:
    """Record the question of ``view`` as shown, before it is sent. If this fails, the caller must reread the task."""
    if is_open(task, view) and not view.has_executor_event:
        await note_question(task, view.question)
