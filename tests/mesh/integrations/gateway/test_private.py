"""A gateway for a private namespace, on a real node."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")

import httpx
from a2a.client import ClientConfig, create_client
from a2a.types import TaskPushNotificationConfig
from a2a.utils.errors import A2AError

from gossamer import AccessDenied, Agent, Call, TaskContext
from gossamer.a2a import A2AGateway
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.integrations.a2a.push import Push
from gossamer.mesh.integrations.a2a.push_targets import PushTargets
from gossamer.mesh.integrations.a2a.task_origins import SPACE
from gossamer.mesh.integrations.gateway.base.mesh_access import NodeAccess
from gossamer.mesh.trust.statements import Grant, Privacy, Withdrawal
from tests.mesh.cli.fake_node import eventually
from tests.mesh.extensions.audit.test_callers import BEARER, TOKEN, Hall
from tests.mesh.integrations.a2a.test_a2a import answers, message


async def test_a_gateway_keeps_a_private_namespace_out_of_shared_state(monkeypatch: pytest.MonkeyPatch) -> None:
    hall, agent, pushed = Hall(), Agent("clerk", namespace="hr"), set[str]()

    @agent.capability("talk")
    async def talk(call: Call) -> str:
        call.save("salary")
        return "noted"

    @agent.task("hire")
    async def hire(ctx: TaskContext) -> str:
        return "hired"

    async def send(self: Push, config: TaskPushNotificationConfig, *_: object) -> bool:
        pushed.add(config.task_id)
        return True

    monkeypatch.setattr(Push, "_send", send)
    async with (
        hall.node as node,
        A2AGateway(node, tokens={TOKEN: Caller("ann", "hr")}) as gateway,
        aclosing(httpx.AsyncClient(headers=BEARER)) as http,
    ):
        for each in (Privacy("hr"), *(Grant(name, "namespace", "hr", "write", 0) for name in ("hall", "ann"))):
            hall.publish(each)
        node.add(agent)
        client = await create_client(gateway.url, ClientConfig(httpx_client=http, streaming=False))
        await answers(client, message(skill="talk", id="1", data={}))
        assert "salary" in repr(node.space(f"hr/{SPACE}").value)
        assert "salary" not in repr(node.space(SPACE).value)

        (task,) = await answers(client, message(skill="hire", id="2", data={}))
        with pytest.raises(A2AError, match="push targets"):
            await client.create_task_push_notification_config(
                TaskPushNotificationConfig(task_id=task.id, url=gateway.url)
            )
        PushTargets(node).put("hr", task.id, TaskPushNotificationConfig(url=gateway.url), 0)  # as any writer can
        await (public := await node.submit("report"))
        PushTargets(node).put("default", public.id, TaskPushNotificationConfig(url=gateway.url), 0)
        await eventually(lambda: public.id in pushed)
        assert pushed == {public.id}


@pytest.mark.parametrize("way", ["send", "stream", "access"])  # MCP uses the last
@pytest.mark.parametrize("skill", ["call", "items", "task"])
async def test_an_open_request_ends_with_the_grant(skill: str, way: str) -> None:
    hall, agent, ann = Hall(), Agent("clerk", namespace="hr"), Caller("ann", "hr")
    is_open, got = asyncio.Event(), list[Any]()

    @agent.capability("call")
    async def salary() -> str:
        hall.publish(Withdrawal(grant, b""))
        return "salary"

    @agent.capability("items")
    async def items() -> AsyncIterator[str]:
        yield await salary()

    @agent.task("task")
    async def task(ctx: TaskContext) -> str:
        if way == "access":
            await is_open.wait()
        return await salary()

    async def request() -> None:
        access = NodeAccess.for_caller(node, ann, is_known=True)
        offer = (await access.offers())[skill]
        if way != "access":
            client = await create_client(gateway.url, ClientConfig(httpx_client=http, streaming=way == "stream"))
            events = client.send_message(message(skill=skill, data={}))
        elif skill == "call":
            return got.append(await access.call(offer, {}))
        else:
            events = access.stream(offer, {}) if offer.streams else access.events(await access.submit(offer, {}))
        async for each in events:
            got.append(each)
            is_open.set()
        return None

    async with (
        hall.node as node,
        A2AGateway(node, tokens={TOKEN: ann}) as gateway,
        aclosing(httpx.AsyncClient(headers=BEARER)) as http,
    ):
        hall.publish(Privacy("hr"))
        _, grant = (hall.publish(Grant(name, "namespace", "hr", "write", 0)) for name in ("hall", "ann"))
        node.add(agent)
        with pytest.raises((A2AError, AccessDenied), match="ann may not"):
            await request()
    assert "salary" not in repr(got)
