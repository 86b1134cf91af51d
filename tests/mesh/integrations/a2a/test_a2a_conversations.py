"""Conversations of A2A clients: turns at the same time, and the limit of saved values."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

pytest.importorskip("a2a", reason="needs gossamer[a2a]")
pytest.importorskip("starlette", reason="needs gossamer[a2a]")

import httpx

from gossamer import Agent, Call, Node
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.integrations.a2a import conversations
from gossamer.mesh.integrations.a2a.gateway import A2AGateway
from tests.mesh.cli.fake_node import eventually
from tests.mesh.integrations.a2a.test_a2a_requests import CURRENT, body, said
from tests.mesh.integrations.gateway.agents import ANY

ADA, BOB = "a" * 16, "b" * 16


async def test_no_saved_value_is_lost_in_silence(monkeypatch: pytest.MonkeyPatch, caplog: Any) -> None:
    agent, began, may_end, both = Agent("cart"), list[str](), asyncio.Event(), asyncio.Barrier(2)

    @agent.capability("add")
    async def add(text: str, call: Call) -> str:
        began.append(text)
        if text == "slow":
            await may_end.wait()
        call.save([*(call.saved or []), text])
        return " ".join(call.saved)

    @agent.capability("pour")
    async def pour(text: str, call: Call) -> AsyncGenerator[str]:
        yield await add(text, call)

    @agent.capability("meet")
    async def meet() -> str:
        await both.wait()
        return "met"

    async with (
        Node("host", mesh="gateway-tests", listen=ANY, discovery=False) as node,
        A2AGateway(node, tokens={ADA: Caller("ada"), BOB: Caller("bob")}) as gateway,
        httpx.AsyncClient(timeout=None) as http,
    ):

        async def say(text: str, skill: str, context: str, token: str = ADA, method: str = "SendMessage") -> str:
            request = body(method, message={**said(text, skill), "contextId": context})
            response = await http.post(
                gateway.url, json=request, headers={**CURRENT, "Authorization": f"Bearer {token}"}
            )
            is_message = method == "SendMessage" and "result" in response.json()
            return str(response.json()["result"]["message"]["parts"][0]["text"] if is_message else response.text)

        node.add(agent)
        await eventually(lambda: any(each.ready for each in node.agents()))
        for skill in ("add", "pour"):
            await asyncio.gather(*(say(each, skill, skill) for each in "abc"))
            assert sorted((await say("d", skill, skill)).split()) == [*"abcd"]
        assert await asyncio.gather(say("", "meet", "add"), say("", "meet", "add")) == ["met", "met"]

        slow = asyncio.create_task(say("slow", "pour", "mixed", method="SendStreamingMessage"))
        await eventually(lambda: "slow" in began)
        monkeypatch.setattr(conversations, "CALL_S", 0)
        assert "Nothing was sent" in await say("late", "pour", "mixed")
        assert await say("quick", "add", "mixed") == "quick"
        may_end.set()
        assert "what it saved was dropped" in await slow and "COMPLETED" not in await slow
        assert await say("again", "pour", "mixed") == "quick again"

        monkeypatch.setattr(conversations, "CONVERSATIONS_MAX", 8)
        monkeypatch.setattr(conversations, "PRUNE_EVERY", 1)
        for number in range(8):
            await say("x", "add", f"c{number}", BOB)
        assert len((await say("e", "add", "add")).split()) == 5
        assert "'default/bob' were removed" in caplog.text and "default/ada" not in caplog.text


@given(st.lists(st.sampled_from("aaabc"), min_size=11, max_size=30))
def test_the_callers_with_the_most_conversations_lose_their_oldest(callers: list[str]) -> None:
    held = {str(at): {"at": at, "caller": each} for at, each in enumerate(callers)}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(conversations, "CONVERSATIONS_MAX", 10)
        removed = conversations.excess(held)
    left = Counter(callers) - Counter({caller: len(keys) for caller, keys in removed.items()})
    assert left.total() == 9
    for caller, keys in removed.items():
        assert left[caller] >= max(left.values()) - 1
        assert {*keys} == {*[key for key in held if held[key]["caller"] == caller][: len(keys)]}
