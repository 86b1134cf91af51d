"""Text that a function of the program raises reaches no log handler with its control characters."""

from __future__ import annotations

import logging
from contextlib import suppress

import pytest

from gossamer import Agent, MeshError, TaskContext
from gossamer.sim import World

TEXT = "tea \x1b[2J\x9b\r\u202e"


async def fail(*_: object) -> None:
    raise ValueError(TEXT)


@pytest.mark.parametrize("where", ["task", "step", "capability", "handler", "timer"])
def test_a_logged_traceback_is_escaped(world: World, caplog: pytest.LogCaptureFixture, where: str) -> None:
    (member,), agent = world.spawn(1), Agent("worker")
    node = member.node

    @agent.capability("capability")
    @agent.task("task", retries=0)
    async def direct() -> None:
        await fail()

    @agent.task("step", retries=1)
    async def in_step(ctx: TaskContext) -> None:
        await ctx.step(TEXT, fail)

    async def provoke() -> None:
        with suppress(MeshError):
            if where in ("task", "step"):
                await (await node.submit(where))
            elif where == "capability":
                await node.call(where)
            elif where == "handler":
                await node.request(node.id, where)

    if where == "timer":
        agent.every(1.0)(direct)
    node.on("handler")(fail)
    node.add(agent)
    world.run_in(member, provoke())
    world.run_for(2.0)
    assert "Traceback" in caplog.text and r"ValueError: tea \x1b[2J\x9b\x0d\u202e" in caplog.text
    assert caplog.text.replace("\n", "").isprintable()


def test_a_node_enables_the_loggers_that_a_configuration_has_disabled(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    ours = [logging.getLogger(name) for name in ("gossamer", "gossamer.tasks", "gossamer.witness")]
    other = logging.getLogger("gossamer_of_another")
    for each in (*ours, other):
        monkeypatch.setattr(each, "disabled", True)
    world.spawn(1)
    assert other.disabled and not any(each.disabled for each in ours)
