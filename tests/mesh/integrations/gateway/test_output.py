"""A function that runs again does not double the output of its task, and loses none that it will not repeat."""

from __future__ import annotations

import re
from typing import Any

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")

from a2a.server.tasks.task_manager import append_artifact_to_task
from a2a.types import Artifact, Task, TaskArtifactUpdateEvent, TaskState, TaskStatus, TaskStatusUpdateEvent
from a2a.types import Part as OutsidePart
from hypothesis import given
from hypothesis import strategies as st
from msgspec import Raw

from gossamer import Agent, TaskContext
from gossamer.mesh.extensions.tasks.journal import entries, values
from gossamer.mesh.extensions.tasks.journal.reducer import apply_entry
from gossamer.mesh.extensions.tasks.journal.status import Status
from gossamer.mesh.integrations.a2a.backend import A2ABackend
from gossamer.mesh.integrations.a2a.gateway import A2AGateway
from gossamer.mesh.integrations.a2a.parts import from_a2a
from gossamer.mesh.integrations.a2a.raw import packed
from gossamer.mesh.integrations.a2a.task_view import View
from gossamer.mesh.integrations.gateway.backends.on_mesh import MeshBackend
from tests.mesh.integrations.gateway.agents import two_nodes


def viewed(story: str, stands_for: dict[str, Any]) -> tuple[Any, Any]:
    """The stored task, and what a client assembles from its updates. Any word without a meaning here is emitted."""
    status = Status("t", events=[])
    apply_entry(status, entries.Submitted("f", "default", entries.NOTHING, 0, ""))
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
            apply_entry(status, entry)
    return viewed_events(status)[:2]


def viewed_events(status: Status) -> tuple[Any, Any, list[str]]:
    """Also returns the texts of the agent's messages."""
    messages = []
    view, assembled = View("t", "c", [], {}), Task()
    for event in status.events or ():
        object.__setattr__(event, "value", values.decode(bytes(event.value)))
        for update in view.take(event):
            if isinstance(update, TaskArtifactUpdateEvent):
                append_artifact_to_task(assembled, update)
            else:
                messages += [part.text for part in update.status.message.parts]
    return view.task(), assembled, messages


def content(task: Any) -> str:
    return "".join(str(each.text or each.data or "") for one in task.artifacts for each in map(from_a2a, one.parts))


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


def started() -> Status:
    status = Status("t", events=[])
    apply_entry(status, entries.Submitted("f", "default", entries.NOTHING, 0, ""))
    apply_entry(status, entries.Started(0, epoch=1, node="n"))
    return status


@given(st.lists(st.tuples(st.sampled_from("ab"), st.sampled_from(["text", "value", "fail", "complete", "crash"]))))
def test_only_the_output_of_tries_that_complete_remains(actions: list[tuple[str, str]]) -> None:
    """Two branches run steps in parallel. Each emitted text or value is a number of its own."""
    status, wanted = started(), list[int]()
    steps = {"a": "a", "b": "b"}
    tries: dict[str, tuple[entries.StepTry, list[int]]] = {}
    for number, (branch, action) in enumerate([*actions, ("a", "complete"), ("b", "complete")], 1):
        step = steps[branch]
        step_try, emitted = tries.setdefault(branch, (entries.StepTry(step, status.count), []))
        if action in ("text", "value"):
            emitted.append(number)
            stored = entries.encode(f"<{number}>" if action == "text" else [f"<{number}>"])
            apply_entry(status, entries.Progress(stored=Raw(stored), step_try=step_try))
        elif action == "crash":
            tries.clear()
            apply_entry(status, entries.Started(0, epoch=number + 1, node="n"))
        elif action == "fail":
            del tries[branch]
            apply_entry(
                status, entries.TryFailed(name=step, error="no", traceback="", at_ms=0, duration_ms=0, pause_ms=0)
            )
        else:
            wanted += tries.pop(branch)[1]
            steps[branch] = f"{branch}{number}"
            apply_entry(status, entries.StepCompleted(step, entries.NOTHING))
    stored_task, assembled, messages = viewed_events(status)
    assert stored_task.artifacts == assembled.artifacts
    assert sorted(map(int, re.findall(r"<(\d+)>", content(assembled)))) == sorted(wanted)
    assert messages == []


@pytest.mark.parametrize(("result", "output"), [("one two", ""), ("three", "one two")])
def test_a_result_that_was_streamed_is_there_once(result: str, output: str) -> None:
    status = started()
    apply_entry(status, entries.Progress(0.1, "writing"))
    for word in ("one ", "two"):
        apply_entry(status, entries.Progress(stored=Raw(entries.encode(word))))
    apply_entry(status, entries.StepCompleted("generate", entries.NOTHING))
    apply_entry(status, entries.Ended("completed", 0, stored=Raw(entries.encode(result))))
    stored, assembled, messages = viewed_events(status)
    for task in (stored, assembled):
        texts = {artifact.artifact_id: "".join(part.text for part in artifact.parts) for artifact in task.artifacts}
        assert texts == {"output": output, "result": result}
    assert messages == ["writing"]


def test_the_artifacts_of_an_interrupted_turn_are_removed() -> None:
    events = {
        each: packed(TaskArtifactUpdateEvent(artifact=Artifact(artifact_id=each, parts=[OutsidePart(text=each)])))
        for each in "abxy"
    }
    events["ask"] = packed(TaskStatusUpdateEvent(status=TaskStatus(state=TaskState.TASK_STATE_INPUT_REQUIRED)))
    assert content(viewed("x crash a checkpoint move ask y move b", events)[0]) == "ab"


@pytest.mark.parametrize("returns", [False, True])
@pytest.mark.parametrize("through_gateway", [False, True])
async def test_a_remote_caller_gets_the_answer_of_a_retried_step_once(through_gateway: bool, returns: bool) -> None:
    agent, words = Agent("writer"), ["one ", "one two"]

    @agent.task("write")
    async def write(ctx: TaskContext, text: str) -> str | None:
        async def generate() -> None:
            ctx.emit(words.pop(0))
            if words:
                raise ConnectionError

        await ctx.options(backoff=0).step("generate", generate)
        return "one two" if returns else None

    async with two_nodes(agent) as (_, node), A2AGateway(node) as gateway:
        backend = A2ABackend() if through_gateway else MeshBackend(node, "default")
        await backend.register_endpoint("writer", gateway.url if through_gateway else "writer")
        reply = await node.remote("writer", backend=backend).reply("count")
        await backend.close()
    assert (bool(reply.error), reply.text, reply.remark) == (False, "one two", "")
