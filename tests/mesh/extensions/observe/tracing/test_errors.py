"""Which spans have failed, and what they keep of the error."""

from __future__ import annotations

import asyncio
from typing import Any, Literal

import pydantic
import pytest

from gossamer import Agent, BodyInvalid, HandlerFailed
from gossamer.mesh.extensions.observe.tracing.extension import TracingExtension
from gossamer.mesh.messaging.content.spans import error_text
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import start


class Login(pydantic.BaseModel):
    user: str
    password: pydantic.SecretStr
    limits: dict[str, int] = {}


def define(agent: Agent) -> None:
    @agent.capability("login")
    async def login(given: Login | None = None, kind: Literal["a", "b"] = "a") -> None:
        await asyncio.Event().wait()


def errors(node: Any) -> dict[str, str]:
    spans = TracingExtension.of(node).context.spans
    assert spans is not None
    return {each.operation: each.error for each in spans.latest(has_failed=True)}


@pytest.mark.parametrize(
    "arguments",
    [
        {"given": {"password": "hunter2"}},
        {"kind": "hunter2"},
        {"hunter2": 1},
        {"given": {"user": "", "password": "", "limits": {"hunter2": "x"}}},
    ],
)
def test_refused_arguments_fail_the_spans_and_are_not_in_them(world: World, arguments: dict[str, Any]) -> None:
    (node,) = (each.node for each in start(world, 1, define))
    with pytest.raises(BodyInvalid, match="hunter2"):
        world.run(node.call("login", arguments))
    assert errors(node).keys() == {"call", "handle"} and "hunter2" not in str(errors(node))


@pytest.mark.parametrize(("cancelled_after_s", "has_failed"), [(1.0, False), (9.9, True)])
def test_a_handler_has_failed_if_its_caller_waited_to_the_end(
    world: World, cancelled_after_s: float, has_failed: bool
) -> None:
    async def call() -> None:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(node.call("login", timeout=10.0), cancelled_after_s)

    (node,) = (each.node for each in start(world, 1, define))
    world.run(call())
    world.run_for(1.0)
    assert ("handle" in errors(node)) == has_failed


def test_the_path_to_a_refused_value_ends_before_a_key() -> None:
    assert error_text("Expected `int`, got `str` - at `$.limits['hunter2'].most`").endswith("`$.limits")


class Unprintable(Exception):
    def __str__(self) -> str:
        raise TypeError


@pytest.mark.parametrize(
    ("error", "text"), [(Unprintable(), "Unprintable"), (ExceptionGroup("all", [KeyError("the cause")]), "the cause")]
)
def test_the_caller_and_the_spans_get_the_text_of_any_error(world: World, error: Exception, text: str) -> None:
    def failing(agent: Agent) -> None:
        @agent.capability("fail")
        async def fail() -> None:
            raise error

    (node,) = (each.node for each in start(world, 1, failing))
    with pytest.raises(HandlerFailed, match=text):
        world.run(node.call("fail"))
    assert text in errors(node)["handle"] and text in errors(node)["call"]
