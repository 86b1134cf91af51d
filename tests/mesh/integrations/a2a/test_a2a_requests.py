"""A2A as JSON: versions, addresses, late answers, push targets in messages, and the end of calls and streams."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator
from datetime import datetime
from itertools import count
from typing import Any

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")
pytest.importorskip("starlette", reason="needs gossamer[a2a]")

import httpx
from a2a.compat.v0_3 import types as legacy
from aiohttp import web
from aiohttp.test_utils import TestServer

from gossamer import Agent, Part, TaskContext
from gossamer.mesh.integrations.a2a.gateway import A2AGateway
from gossamer.mesh.integrations.gateway.http.outbound import Outbound
from tests.mesh.cli.fake_node import eventually
from tests.mesh.integrations.a2a.test_a2a import CARD
from tests.mesh.integrations.gateway.agents import two_nodes

NOT_FOUND, NOT_CANCELABLE, UNSUPPORTED, VERSION, INVALID = -32001, -32002, -32004, -32009, -32602
CURRENT = {"A2A-Version": "1.0"}
IDS = count()


def body(method: str, **params: Any) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}


def said(text: str, skill: str = "", task: str = "") -> dict[str, Any]:
    fields = {"taskId": task, "metadata": {"skill": skill}}
    return {"messageId": f"m{next(IDS)}", "role": "ROLE_USER", "parts": [{"text": text}], **fields}


class Shop:
    """An agent behind two gateways, and what happened to it."""

    def __init__(self) -> None:
        self.agent, self.log = Agent("shop"), list[str]()
        self.node: Any = None
        self.http: Any = None
        self.url = self.other_url = ""

        @self.agent.task("order")
        async def order(text: str, ctx: TaskContext) -> list[Part]:
            self.log.append(text)
            return [Part(text=await ctx.ask("Which size?")), Part(text=await ctx.ask("Delete all?"))]

        @self.agent.task("later")
        async def later(ctx: TaskContext) -> None:
            await ctx.sleep(0.01)  # so that the clock has moved on
            await ctx.ask("When?")

        @self.agent.capability("note")
        async def note(text: str) -> None: ...

        @self.agent.capability("hang")
        async def hang() -> None:
            self.log.append("began")
            try:
                await asyncio.Event().wait()
            finally:
                self.log.append("ended")

        @self.agent.capability("write")
        async def write() -> AsyncGenerator[str]:
            yield "word"
            await hang()

    async def ask(self, method: str, url: str = "", headers: Any = CURRENT, **params: Any) -> Any:
        """The result, or the code of the error."""
        found = (await self.http.post(url or self.url, json=body(method, **params), headers=headers)).json()
        return found["error"]["code"] if "error" in found else found["result"]

    async def send(self, text: str, skill: str = "", task: str = "", **configuration: Any) -> Any:
        found = await self.ask("SendMessage", message=said(text, skill, task), configuration=configuration)
        return found if isinstance(found, int) else found.get("task") or found["message"]


@pytest.fixture
async def shop() -> AsyncIterator[Shop]:
    made = Shop()
    outbound = Outbound(["127.0.0.1"])
    async with (
        two_nodes(made.agent) as (made.node, door), A2AGateway(door, outbound=outbound) as one,
        A2AGateway(made.node, outbound=outbound) as other, httpx.AsyncClient(timeout=None) as made.http,
    ):  # fmt: skip
        made.url, made.other_url = one.url, other.url
        yield made


async def test_versions_and_addresses(shop: Shop) -> None:
    note, url = said("tea", "note"), shop.url
    for where, headers in (
        (url, {"A2A-Version": "1.0.3"}),
        (f"{url}?A2A-Version=1.0", {}),
        (f"{url}/agents/shop/", CURRENT),
    ):
        assert (await shop.ask("SendMessage", where, headers, message=note))["message"]["parts"] == [
            {"text": "", "metadata": {"gossamer.none": True}}
        ]
    for headers in ({"A2A-Version": "1.1"}, {"A2A-Version": "0.3"}, {}):
        assert await shop.ask("SendMessage", url, headers, message=note) == VERSION
    assert await shop.ask("GetExtendedAgentCard") == UNSUPPORTED
    assert await shop.ask("GetTask", id="x" * 5000) == NOT_FOUND
    for path in ("/a-tenant", "/agents/shop/a-tenant", "/agents/shop/"):
        assert (await shop.http.post(f"{url}{path}/message:send", json={"message": note}, headers=CURRENT)).is_success
    assert "slash" in (await shop.http.get(f"{url}/agents{CARD}")).json()["error"]

    proxy = {"X-Forwarded-Proto": "https", "X-Forwarded-Prefix": "/team", "Host": "localhost:8443"}
    card = (await shop.http.get(f"{url}/agents/shop{CARD}", headers=proxy)).json()
    assert legacy.AgentCard.model_validate(card).url == "https://localhost:8443/team/agents/shop"
    for path in ("/agents/shop", "/agents/agents/shop"):  # a proxy may remove its prefix, or not
        card = (await shop.http.get(url + path + CARD, headers={"X-Forwarded-Prefix": "/agents"})).json()
        assert card["url"] == f"{url}/agents/agents/shop"
    assert "url" not in (await shop.http.get(url + CARD, headers=CURRENT)).json()


async def test_without_legacy_cards_every_client_gets_the_card_of_the_current_version() -> None:
    async with two_nodes() as (node, _), A2AGateway(node, legacy_cards=False) as gateway, httpx.AsyncClient() as http:
        unnamed, current = [await http.get(gateway.url + CARD, headers=each, timeout=None) for each in ({}, CURRENT)]
    assert unnamed.json() == current.json()
    assert {each["protocolVersion"] for each in unnamed.json()["supportedInterfaces"]} == {"1.0"}


async def test_push_targets_in_messages_of_both_versions(shop: Shop) -> None:
    pushed: dict[str, list[Any]] = {"new": [], "old": []}

    async def take(request: web.Request) -> web.Response:
        pushed[request.match_info["name"]].append(await request.json())
        return web.Response()

    app = web.Application()
    app.router.add_post("/{name}", take)
    async with TestServer(app) as server:
        new, old = (str(server.make_url(f"/{each}")) for each in pushed)
        for wrong in ({"url": "not a URL"}, {"url": new, "token": "x" * 10_000}):
            assert await shop.send("refused", "order", taskPushNotificationConfig=wrong) == INVALID
        id = (await shop.send("tea", "order"))["id"]
        assert await shop.send("refused", task=id, taskPushNotificationConfig={"url": "not a URL"}) == INVALID
        await shop.send("M", task=id, taskPushNotificationConfig={"url": new})

        answer = {**said("no", task=id), "role": "user", "parts": [{"kind": "text", "text": "no"}]}
        how = {"pushNotificationConfig": {"id": "old", "url": old}}
        task = legacy.Task.model_validate(await shop.ask("message/send", "", {}, message=answer, configuration=how))
        assert [each.root.text for each in task.artifacts[0].parts] == ["M", "no"]
        await eventually(lambda: all("completed" in str(each).lower() for each in pushed.values()), 60)
    assert "Delete all?" in str(pushed["new"]) and shop.log == ["tea"]
    assert legacy.Task.model_validate(pushed["old"][-1]) == task


async def test_a_late_answer_does_not_answer_the_next_question(shop: Shop) -> None:
    for look in ("GetTask", "ListTasks"):
        task = shop.node.task((await shop.send("tea", "order"))["id"])
        await task.answer("M")
        assert await shop.send("yes", task=task.id) == UNSUPPORTED
        await eventually(lambda: task.question == "Delete all?")  # noqa: B023 - awaited here
        assert await shop.send("yes", task=task.id) == UNSUPPORTED
        assert "Delete all?" in str(await shop.ask(look, shop.other_url, id=task.id))
        assert (await shop.send("no", task=task.id))["artifacts"][0]["parts"] == [{"text": "M"}, {"text": "no"}]

    remote = shop.node.remote("shop/order")
    task = (await remote.reply("tea")).raw
    await task.answer("M")
    await eventually(lambda: task.question == "Delete all?")
    assert "already" in (await remote.reply("yes")).error and task.question == "Delete all?"


async def test_a_status_has_the_time_at_which_it_was_reached(shop: Shop) -> None:
    id = (await shop.send("go", "later"))["id"]
    status = await shop.node.task(id).refresh()
    shown = (await shop.ask("GetTask", id=id))["status"]["timestamp"]
    assert round(datetime.fromisoformat(shown).timestamp() * 1000) == status.question.at_ms > status.began_ms


async def test_calls_and_streams_end_with_a_cancel_or_with_their_connection(shop: Shop) -> None:
    calling = asyncio.create_task(shop.send("go", "hang"))
    await eventually(lambda: shop.log == ["began"])
    calling.cancel()
    await eventually(lambda: shop.log == ["began", "ended"])

    for url in (shop.url, shop.other_url, None):
        shop.log.clear()
        request = body("SendStreamingMessage", message=said("go", "write"))
        async with shop.http.stream("POST", shop.url, json=request, headers=CURRENT) as response:
            events = (json.loads(each[5:])["result"] async for each in response.aiter_lines() if each[:5] == "data:")
            id, _ = (await anext(events))["task"]["id"], await anext(events)
            await eventually(lambda: shop.log == ["began"])
            if url is not None:
                assert (await shop.ask("GetTask", url, id=id))["artifacts"][0]["parts"] == [{"text": "word"}]
                assert await shop.ask("GetTask", f"{url}/agents/shop", id=id[:-1]) == NOT_FOUND
                assert await shop.send("more", task=id) == UNSUPPORTED
                status = (await shop.ask("CancelTask", url, id=id))["status"]
                assert [each["statusUpdate"]["status"] async for each in events] == [status]
        await eventually(lambda: shop.log == ["began", "ended"])
        assert (await shop.ask("GetTask", id=id))["status"]["state"] == "TASK_STATE_CANCELED"
        assert await shop.ask("CancelTask", id=id) == NOT_CANCELABLE
