"""``TaskStatus.timeline``."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from gossamer import Agent, TaskContext
from gossamer.mesh.extensions.tasks.journal.entries import (
    NOTHING,
    Command,
    Ended,
    OnceStarted,
    Released,
    Requested,
    Resolved,
    Started,
    StepCompleted,
    Submitted,
)
from gossamer.mesh.extensions.tasks.journal.reducer import apply_entry
from gossamer.mesh.extensions.tasks.journal.status import Status
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import owner_of, result_of, start, submit


def test_the_timeline_has_what_happened_with_durations_and_nodes(world: World) -> None:
    def define(agent: Agent) -> None:
        @agent.task("job")
        async def job(ctx: TaskContext) -> None:
            await ctx.step("work", asyncio.sleep, 2)
            await (await ctx.submit("child"))
            await ctx.sleep(4, "rest")
            with suppress(TimeoutError):
                await ctx.ask("now?", timeout=1)
            await ctx.ask("later?")
            await ctx.once("pay", asyncio.sleep, 1)

        @agent.task("child")
        async def child() -> None:
            await asyncio.sleep(3)

    nodes = start(world, 3, define, workers={"n2", "n3"})
    task = submit(world, nodes[0], "job")
    world.run_until(lambda: task.question == "later?", within=20)
    assert (task.status.timeline[-1].outcome, task.status.timeline[-1].duration_ms) == ("open", None)
    first = owner_of(world, task)
    first.kill()
    world.run_for(6.0)
    world.run(task.answer(True, by="ann"))
    result_of(world, nodes[0], task)
    lines = world.run(task.refresh()).timeline
    assert [(it.kind, it.name, it.outcome, it.duration_ms and round(it.duration_ms / 1000)) for it in lines] == [
        ("submitted", "job", "", None),
        ("started", "", "", None),
        ("step", "work", "completed", 2),
        ("child", "child", "completed", 3),
        ("sleep", "rest", "completed", 4),
        ("question", "now?", "timeout", 1),
        ("question", "later?", "completed", 6),
        ("started", "", "", None),
        ("once", "pay", "completed", 1),
        ("ended", "", "completed", None),
    ]
    assert [each.at_ms for each in lines] == sorted(each.at_ms for each in lines)
    assert (lines[3].task, lines[6].text, lines[7].text) == (task.status.children[0].id, "ann", "its node ended")
    assert lines[2].node == str(first.node.id) != lines[8].node


@pytest.mark.parametrize(
    ("command", "name", "text"),
    [
        (Requested("retry", "kim"), "retry", "it was sent again by kim"),
        (Resolved("pay", NOTHING, False, "kim"), "resolve", "'pay' was resolved by kim: it had its effect"),
        (Resolved("pay", NOTHING, True, "kim"), "resolve", "'pay' was resolved by kim: it runs again"),
    ],
)
def test_the_history_names_who_gave_each_command(command: Command, name: str, text: str) -> None:
    status = Status("id", [])
    for entry in (
        *(Submitted("job", "default", NOTHING, 1, "ann"), Started(2), OnceStarted("pay"), Ended("failed", 3), command),
        *(Requested("pause", "lee", "1"), Requested("pause", "lee", "1"), Requested("resume", "max", "2")),
        *(Started(4, "left"), Started(5, "left")),  # the coordinator reports a task without an owner as "left"
    ):
        apply_entry(status, entry)
    assert [(each.name, each.text) for each in status.timeline[4:]] == [
        (name, text),
        ("pause", "requested by lee"),
        ("resume", "requested by max"),
        ("", "it was sent again"),
        ("", "its node left"),
    ]
    assert [(each.seq, each.text) for each in (status.events or ())[4:]] == [(5, text), (6, "its node left")]


def test_the_timeline_of_a_long_task_says_what_it_omits() -> None:
    status = Status("id")
    for entry in (Submitted("job", "default", NOTHING, 1, "ann"), Started(2, node="first")):
        apply_entry(status, entry)
    for number in range(4500):
        apply_entry(status, StepCompleted(str(number), NOTHING))
    _, omitted, *steps = status.timeline
    assert (omitted.kind, omitted.text) == ("omitted", "3000 earlier entries of the journal")
    assert [(each.name, each.node) for each in steps] == [(str(number), "first") for number in range(2999, 4500)]


def test_a_node_that_releases_a_task_for_a_replay_has_not_left() -> None:
    status = Status("id", [])
    for entry in (Submitted("job", "default", NOTHING, 1, "ann"), Started(2), Released("it is replayed once more")):
        apply_entry(status, entry)
    for text in ("it was released", "its node left"):
        apply_entry(status, Started(3, "left"))
        assert status.timeline[-1].text == status.events[-1].text == text
