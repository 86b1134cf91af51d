"""Conversations: what is noted between turns, what a turn that was called off leaves, and two that never mix."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from gossamer import Agent, Call, Conversation, HandlerFailed
from gossamer.sim import World


def chat() -> Agent:
    """Remembers what was said to it, and answers with all of it."""
    agent = Agent("chat")

    def turn(text: str, call: Call) -> list[Any]:
        note = ["(interrupted)"] if call.interrupted else []
        turns = [*(call.saved or []), *call.observed, *note, text]
        call.save(turns)
        return turns

    @agent.capability("reply")
    async def reply(text: str, call: Call) -> list[Any]:
        return turn(text, call)

    @agent.capability("slow")
    async def slow(text: str, call: Call) -> list[Any]:
        await asyncio.sleep(60)
        return turn(text, call)

    @agent.capability("stream")
    async def stream(text: str, call: Call):
        for each in turn(text, call):
            await asyncio.sleep(0.01)
            yield each

    return agent


@pytest.fixture
def caller(world: World):
    here, there = world.spawn(2)
    there.node.add(chat())
    world.run_for(1.0)
    return here.node


def test_what_was_noted_comes_once_with_the_next_turn(world: World, caller) -> None:
    talk = Conversation()
    talk.observe("a file was opened")
    talk.observe({"line": 3})
    assert world.run(caller.call("reply", "why?", conversation=talk)) == ["a file was opened", {"line": 3}, "why?"]
    assert world.run(caller.call("reply", "and?", conversation=talk))[2:] == ["why?", "and?"]
    with pytest.raises(ValueError, match="already queued"):
        for each in range(1000):
            talk.observe(each)


def test_a_stream_saves_its_turn_and_one_that_is_called_off_is_marked(world: World, caller) -> None:
    talk = Conversation()

    async def read(text: str, most: int = 99) -> list[Any]:
        found, items = [], caller.call("stream", text, stream=True, conversation=talk)
        async for each in items:
            found.append(each)
            if len(found) == most:
                break
        await items.aclose()
        return found

    assert world.run(read("one")) == ["one"]
    assert world.run(read("two")) == ["one", "two"]
    assert world.run(read("three", most=1)) == ["one"]
    assert world.run(caller.call("reply", "four", conversation=talk)) == ["one", "two", "(interrupted)", "four"]
    assert world.run(read("five"))[3:] == ["four", "five"]

    async def give_up() -> None:
        async with asyncio.timeout(1.0):
            await caller.call("slow", "six", conversation=talk)

    talk.observe("a note")
    with pytest.raises(TimeoutError):
        world.run(give_up())
    assert world.run(read("seven"))[5:] == ["a note", "(interrupted)", "seven"]


def test_two_conversations_never_mix(world: World, caller) -> None:
    talks = [Conversation(), Conversation()]

    async def speak(talk: Conversation, who: str) -> list[Any]:
        for each in range(9):
            await caller.call("reply", f"{who}{each}", conversation=talk)
        return await caller.call("reply", f"{who}9", conversation=talk)

    async def both() -> list[list[Any]]:
        return await asyncio.gather(*(speak(talk, who) for talk, who in zip(talks, "ab", strict=True)))

    assert world.run(both()) == [[f"{who}{each}" for each in range(10)] for who in "ab"]


def test_a_saved_value_that_is_too_large_is_named_and_fails_only_a_conversation(world: World, mesh) -> None:
    agent = Agent("chat")

    @agent.capability("remember")
    async def remember(size: int, call: Call) -> int:
        call.save("x" * size)
        return size

    mesh[0].node.add(agent)
    world.run_for(0.5)
    node, talk = mesh[1].node, Conversation()
    assert world.run(node.call("remember", 200_000, conversation=talk)) == 200_000
    with pytest.raises(HandlerFailed, match=r"call\.save.*the end"):
        world.run(node.call("remember", 300_000, conversation=talk))
    assert len(talk.saved) == 200_000
    assert world.run(node.call("remember", 300_000)) == 300_000
