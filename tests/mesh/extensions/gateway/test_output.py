"""A function that runs again does not double the output of its task, and loses none that it will not repeat."""

from __future__ import annotations

from typing import Any

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")

from a2a.server.tasks.task_manager import append_artifact_to_task
from a2a.types import Artifact, Task, TaskArtifactUpdateEvent, TaskState, TaskStatus, TaskStatusUpdateEvent
from a2a.types import Part as OutsidePart
from msgspec import Raw

from mesh.extensions.a2a.parts import from_a2a
from mesh.extensions.a2a.raw import packed
from mesh.extensions.a2a.task_view import View
from mesh.extensions.tasks.journal import entries, values
from mesh.extensions.tasks.journal.status import Status


def viewed(story: str, stands_for: dict[str, Any]) -> tuple[Any, Any]:
    """The stored task, and what a client assembles from its updates. Any word without a meaning here is emitted."""
    status = Status("t", events=[])
    status.apply(entries.Submitted("f", "default", entries.NOTHING, 0, ""))
    for at, word in enumerate(["crash", *story.split()], 1):
        started, stored = entries.Started(0, epoch=at, node="n"), Raw(entries.encode(stands_for.get(word, word)))
        for entry in {
            "crash": [started],
            "move": [entries.Released("it stops"), started],
            "retry": [entries.AttemptFailed("no", 0, 0), entries.StateChanged("processing")],
            "step": [entries.StepCompleted(f"s{at}", entries.NOTHING)],
            "checkpoint": [entries.Checkpoint(stored)],
            "progress": [entries.Progress(at / 100)],
            "ask": [
                entries.Asked(f"q{at}", stored, None),
                entries.Answered(id=f"a{at}", name=f"q{at}", stored=entries.NOTHING, by="ada"),
            ],
        }.get(word, [entries.Progress(stored=stored)]):
            status.apply(entry)
    view, assembled = View("t", "c", [], {}), Task()
    for event in status.events or ():
        object.__setattr__(event, "value", values.decode(bytes(event.value)))
        for update in view.take(event):
            if isinstance(update, TaskArtifactUpdateEvent):
                append_artifact_to_task(assembled, update)
    return view.task(), assembled


def content(task: Any) -> str:
    return "".join(str(each.text or each.data) for one in task.artifacts for each in map(from_a2a, one.parts))


@pytest.mark.parametrize("again", ["crash", "move", "retry"])
@pytest.mark.parametrize(
    ("story", "wanted"),
    [
        ("a step b step c | abc step d", "abcd"),  # between steps
        ("a step b step c | a | a b c step d", "abcd"),
        ("ab step | a b c step | abc d", "abcd"),
        ("a step b step x | c step d", "abcd"),  # in steps
        ("a step a step | a step a", "aaaa"),
        ("a step x | step b", "ab"),
        ("a checkpoint b checkpoint c | c checkpoint d", "abcd"),
        ("x progress y progress | a progress b", "ab"),  # without steps
        ("a ask b | a b c", "abc"),
        ("1 step 2 | 1 2 step 1", "121"),  # values that are no text
        ("1 step | 2 1", "121"),
    ],
)
def test_output_is_neither_doubled_nor_lost(story: str, wanted: str, again: str) -> None:
    stored, assembled = viewed(story.replace("|", again), {"1": 1, "2": 2})
    assert content(stored) == content(assembled) == wanted


def test_the_artifacts_of_an_interrupted_turn_are_removed() -> None:
    events = {
        each: packed(TaskArtifactUpdateEvent(artifact=Artifact(artifact_id=each, parts=[OutsidePart(text=each)])))
        for each in "abxy"
    }
    events["ask"] = packed(TaskStatusUpdateEvent(status=TaskStatus(state=TaskState.TASK_STATE_INPUT_REQUIRED)))
    assert content(viewed("x crash a checkpoint move ask y move b", events)[0]) == "ab"
