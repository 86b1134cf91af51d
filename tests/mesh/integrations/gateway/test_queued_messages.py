"""Observed messages never block an answer, and reach the agent once and in order, over each kind of connection."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any
from unittest.mock import AsyncMock

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")

from a2a.types import AgentCard
from a2a.utils.errors import InternalError, InvalidParamsError, UnsupportedOperationError

from gossamer import Agent, Conversation, HandlerFailed, Node, NotAsked, Part, Remote, Reply, TaskContext
from gossamer.mesh.integrations.a2a.backend import A2ABackend
from gossamer.mesh.integrations.a2a.gateway import A2AGateway
from gossamer.mesh.integrations.gateway.backends.local import LocalBackend
from tests.mesh.extensions.tasks.test_watchers import flaky_writer, kept_parts
from tests.mesh.integrations.gateway.test_imported_conversations import node
from tests.mesh.integrations.gateway.test_imported_replies import Scripted, task

each_route = pytest.mark.parametrize("route", ["mesh", "a2a", "imported"])


@asynccontextmanager
async def talking(agent: Agent, route: str) -> AsyncIterator[tuple[Remote, Node, Node]]:
    """Yield a conversation, the caller's node, and that of the agent."""
    async with node("far") as far, node("near") as near:
        far.add(agent)
        async with A2AGateway(far) as gateway:
            if route == "mesh":
                yield far.remote(agent.name), far, far
            elif route == "imported":
                await near.import_a2a(gateway.url, name=agent.name)
                yield near.remote(agent.name), near, far
            else:
                backend = A2ABackend()
                yield near.remote(gateway.url, backend=backend), near, far
                await backend.close()


def interviewer(types: list[Any], ids: list[str] | None = None) -> Agent:
    """Asks one question of each type, all with the same text, and returns the answers."""
    agent = Agent("desk")

    @agent.task("interview")
    async def interview(ctx: TaskContext, text: str) -> str:
        if ids is not None:
            ids.append(ctx.id)
        return " ".join([str(await ctx.ask("Next?", returns=kind, name=f"q{at}")) for at, kind in enumerate(types)])

    return agent


@pytest.mark.parametrize("route", ["mesh", "a2a", "imported", "call"])
async def test_each_observed_message_arrives_once_and_in_order(route: str) -> None:
    rng = Random(route)
    types = [*rng.choices([bool, int, str], k=15), str]
    conversation = Conversation()
    async with talking(interviewer(types), "imported" if route == "call" else route) as (remote, near, _):

        async def say(text: str) -> Reply:
            if route == "call":
                try:
                    return Reply(text=await near.call("interview", text, conversation=conversation))
                except HandlerFailed as failed:
                    return Reply(error=str(failed))
            if rng.random() < 0.5:
                return await remote.reply(text)
            return [item async for item in remote.reply_stream(text)][-1]

        await say("begin")
        queued: list[str] = []
        wanted: list[str] = []
        for number, kind in enumerate(types):
            for letter in "ab"[: rng.randint(0, 2)]:
                queued.append(f"{letter}{number}")
                conversation.observe(queued[-1])
                await remote.observe(queued[-1])
            if kind is str:
                wanted += queued
                queued = []
            elif rng.random() < 0.4:
                assert "'perhaps' is not" in (await say("perhaps")).error
            wanted.append(str(kind(number)))
            reply = await say(wanted[-1])
            assert not reply.error
    assert reply.text.split() == wanted


async def wait_for_question(handle: Any, name: str, after: int = 0) -> None:
    async for event in handle.events(after):
        if event.question and event.text == name and event.state == "waiting_input":
            return


@each_route
async def test_a_late_answer_is_not_repeated_for_the_next_question_with_the_same_text(route: str) -> None:
    ids: list[str] = []
    async with talking(interviewer([bool, bool], ids), route) as (remote, _, far):
        await remote.reply("begin")
        await far.task(ids[0]).answer(True)
        await wait_for_question(far.task(ids[0]), "q1")
        await remote.observe("Bob has joined.")
        assert (await remote.reply("yes")).error
        assert (await remote.reply("no")).text == "True False"


@each_route
async def test_a_question_is_still_the_same_after_a_pause(route: str) -> None:
    ids: list[str] = []
    async with talking(interviewer([bool], ids), route) as (remote, _, far):
        await remote.reply("begin")
        handle = far.task(ids[0])
        await handle.pause()
        paused = await anext(event async for event in handle.events() if event.state == "paused")
        await handle.resume()
        await wait_for_question(handle, "q0", paused.seq)
        await remote.observe({"joined": "Bob"})
        assert (await remote.reply("yes")).text == "True"


@each_route
async def test_an_answer_that_a_validator_refuses_is_sent_again_alone(route: str) -> None:
    pydantic = pytest.importorskip("pydantic")

    def one_word(text: str) -> str:
        if not text.isalpha():
            raise ValueError("give one word")
        return text

    class Word(pydantic.RootModel[str]):
        check = pydantic.field_validator("root")(one_word)

    async with talking(interviewer([Word, str]), route) as (remote, _, _):
        await remote.reply("begin")
        await remote.observe("Bob")
        again = await remote.reply("green tea")
        assert again.asks
        if route != "imported":  # a call has only its result
            assert "give one word" in again.remark
        await remote.reply("tea")
        assert (await remote.reply("end")).text.split() == ["root='tea'", "Bob", "end"]


@pytest.mark.parametrize(
    ("error", "sizes"),
    [
        (InvalidParamsError(), [1, 2, 1]),
        (InternalError(), [1, 2]),
        (UnsupportedOperationError(data={"cause": "NO_QUORUM"}), [1, 2]),
    ],
)
async def test_an_answer_that_may_take_effect_is_not_repeated(monkeypatch, error: Exception, sizes: list[int]) -> None:
    sent = []

    class Refusing(Scripted):
        close = AsyncMock()

        def send_message(self, request: Any) -> Any:
            sent.append(len(request.message.parts))
            if sent[-1] > 1:
                raise error
            return super().send_message(request)

    asking = task("INPUT_REQUIRED", "When?")
    monkeypatch.setattr(
        "gossamer.mesh.integrations.a2a.backend.create_client", AsyncMock(return_value=Refusing([asking], asking))
    )
    monkeypatch.setattr("a2a.client.A2ACardResolver.get_agent_card", AsyncMock(return_value=AgentCard()))
    backend = A2ABackend()
    remote = Remote(backend, "http://127.0.0.1/agent", "c")
    await remote.reply("begin")
    await remote.observe("Bob")
    await remote.reply("now")
    await backend.close()
    assert sent == sizes


async def test_other_failures_repeat_neither_the_turn_nor_its_messages() -> None:
    received = []

    def fail(text: str) -> None:
        received.append(text)
        raise NotAsked("another task")

    backend = LocalBackend()
    remote = Remote(backend, "desk", "c")
    await remote.observe("a")
    assert (await remote.reply("b")).error  # it cannot connect yet
    await backend.register_endpoint("desk", fail)
    assert (await remote.reply("c")).error
    assert received == ["ac"]


@pytest.mark.parametrize("route", ["mesh", "a2a"])
async def test_a_stream_names_the_parts_of_a_failed_try(route: str) -> None:
    async with talking(flaky_writer(), route) as (remote, _, _):
        for text in ("Tea is hot.", ""):
            stream = [item async for item in remote.reply_stream({"text": text})]
            assert "".join(part.text for part in kept_parts(stream)) == text


@each_route
async def test_observed_data_that_contradicts_an_answer_does_not_block_it(route: str) -> None:
    async with talking(interviewer([dict[str, str]]), route) as (remote, _, _):
        await remote.reply("begin")
        await remote.observe({"item": "coffee"})
        assert (await remote.reply({"item": "tea"})).text == "{'item': 'tea'}"


async def test_an_error_names_observed_messages_that_fit_no_parameter() -> None:
    async with talking(interviewer([]), "mesh") as (remote, _, _):
        await remote.observe({"count": 40})
        assert "observed messages" in (await remote.reply("begin")).error


async def test_a_part_from_another_stream_withdraws_nothing() -> None:
    agent = Agent("relay")

    @agent.task("relay")
    async def relay(ctx: TaskContext, text: str) -> None:
        ctx.emit("Intro: ")
        ctx.emit(Part(text="right", metadata={"gossamer.voided": [0], "voided": "its own"}))

    async with talking(agent, "mesh") as (remote, _, _):
        *parts, _ = [item async for item in remote.reply_stream("begin")]
    assert [part.metadata for part in parts] == [{}, {"voided": "its own"}]


async def test_only_a_question_in_a_step_warns_that_a_replay_forgets_it(caplog) -> None:
    agent = Agent("relay")

    @agent.task("relay")
    async def relay(ctx: TaskContext) -> bool:
        async def begin() -> bool:
            return (await agent.node.remote("desk").reply("begin")).asks

        return await ctx.step("begin", begin)

    async with talking(interviewer([bool]), "mesh") as (remote, _, far):
        assert (await remote.reply("begin")).asks
        assert "ctx.submit" not in caplog.text
        far.add(agent)
        assert await (await far.submit("relay"))
        assert "ctx.submit" in caplog.text
