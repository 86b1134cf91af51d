"""Keeps a late answer from answering the next question of a task.

An A2A answer does not say which question it is for. So gateways note with the task which questions they have shown to
its caller, and an answer counts only for one of these. The first question needs no note, since none came before it.
"""

from contextlib import suppress
from hashlib import blake2b

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.extensions.tasks.api.commands import implied_question
from gossamer.mesh.extensions.tasks.api.handle import TaskHandle

NOTED_MAX = 500  # questions of one task, which take half the space for notes; later ones count as shown


def was_shown(task: TaskHandle, question: str) -> bool:
    """Whether the caller may have seen this question, or cannot mean another one."""
    records = task.known.question_records
    is_beyond_notes = len(records.own) + len(records.of_children) > NOTED_MAX
    return question == implied_question(task.known) or is_beyond_notes or _note_for(question) in task.notes


async def note_question(task: TaskHandle, question: str) -> None:
    """Record a question as shown, before it is sent. If this fails, the caller has to read the task again."""
    if not was_shown(task, question):
        with suppress(MeshError):
            await task.note(_note_for(question), True)


def _note_for(question: str) -> str:
    return "a2a/q" + blake2b(question.encode(), digest_size=4).hexdigest()
