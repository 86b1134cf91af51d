"""Who asks, and for which agent: each operation of each protocol, by the owner of a task and by others."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable
from contextlib import AsyncExitStack, aclosing
from importlib.util import find_spec
from typing import Any

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")
pytest.importorskip("mcp", reason="needs gossamer[mcp]")

import httpx
from a2a import types
from a2a.client import A2ACardResolver, ClientCallContext, ClientConfig, create_client
from a2a.utils.errors import TaskNotFoundError
from mcp import Client as McpClient
from mcp.client.streamable_http import streamable_http_client
from mcp.shared._httpx_utils import create_mcp_http_client

from mesh import Agent, Node, TaskContext
from mesh.gateway.a2a.gateway import A2AGateway
from mesh.gateway.base import mesh_access
from mesh.gateway.http.admission import Limits
from mesh.gateway.http.callers import Caller
from mesh.gateway.http.outbound import Outbound
from mesh.gateway.mcp.server import MCPGateway
from tests.mesh.cli.fake import eventually
from tests.mesh.gateway.agents import ANY
from tests.mesh.gateway.test_a2a import message

OWNER, OTHER, NAMESAKE = "a" * 16, "b" * 16, "c" * 16
TOKENS = {OWNER: Caller("ada"), OTHER: Caller("bob"), NAMESAKE: Caller("ada", "elsewhere")}
HAS_GRPC = find_spec("grpc") is not None  # the extra gossamer[a2a-grpc]
BINDINGS = ("JSONRPC", "HTTP+JSON", *["GRPC"] * HAS_GRPC)
HOOK = "http://localhost:9/hook"  # it is deleted before the task has another event
DONE, CANCELED = types.TaskState.TASK_STATE_COMPLETED, types.TaskState.TASK_STATE_CANCELED


def department(name: str, namespace: str = "default") -> Agent:
    agent = Agent(name, namespace=namespace)

    @agent.capability("chat")
    async def chat(text: str) -> str:
        return name

    @agent.capability("spell")
    async def spell(text: str) -> AsyncGenerator[str, None]:
        yield name

    @agent.task("work")
    async def work(text: str) -> str:
        return name

    @agent.task("plan")
    async def plan(text: str, ctx: TaskContext) -> str:
        return str(await ctx.ask("When?"))

    return agent


class Mesh:
    """One node with the agents ``sales`` and ``legal``, and its gateway."""

    async def __aenter__(self) -> Mesh:
        self.opened = opened = AsyncExitStack()
        self.node = await opened.enter_async_context(Node("host", mesh="caller-tests", listen=ANY, discovery=False))
        for each in (department("sales"), department("legal"), department("sales", "elsewhere")):
            self.node.add(each)
        await eventually(lambda: sum(each.ready for each in self.node.agents()) == 3)
        options = {"tokens": TOKENS, "outbound": Outbound(["localhost"]), "limits": Limits(burst=10_000)}
        self.gateway = await opened.enter_async_context(
            A2AGateway(self.node, grpc=ANY if HAS_GRPC else None, **options)
        )
        self._http = await opened.enter_async_context(httpx.AsyncClient(timeout=None))
        if HAS_GRPC:
            import grpc

            self._channel = await opened.enter_async_context(grpc.aio.insecure_channel(self.gateway.grpc_address))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.opened.aclose()

    async def client(self, token: str, binding: str = "JSONRPC", path: str = "/agents/sales") -> Client:
        card = await A2ACardResolver(self._http, self.gateway.url + path).get_agent_card()
        config = ClientConfig(
            httpx_client=self._http, supported_protocol_bindings=[binding], grpc_channel_factory=lambda _: self._channel
        )
        return Client(await create_client(card, config), token)


class Client:
    """The SDK's client with a token."""

    count = 0  # of messages

    def __init__(self, client: Any, token: str) -> None:
        self._client, self._context = client, ClientCallContext(service_parameters={"authorization": f"Bearer {token}"})

    def ask(self, method: str, request: Any) -> Any:
        return getattr(self._client, method)(request, context=self._context)

    async def send(self, text: str = "tea", **fields: Any) -> list[Any]:
        Client.count += 1
        events = self.ask("send_message", message(text, id=f"m{Client.count}", **fields))
        return [getattr(each, each.WhichOneof("payload")) async for each in events]

    async def listed(self) -> set[str]:
        return {each.id for each in (await self.ask("list_tasks", types.ListTasksRequest())).tasks}

    async def _subscribe(self, id: str) -> Any:
        async with aclosing(self.ask("subscribe", types.SubscribeToTaskRequest(id=id))) as events:
            return await anext(events)

    def operations(self, id: str) -> dict[str, Any]:
        """Each operation on a task that leaves it open, in an order in which its owner can do them."""
        push, target = "{}_task_push_notification_config".format, {"task_id": id, "id": "hook"}
        return {
            "get": lambda: self.ask("get_task", types.GetTaskRequest(id=id)),
            "subscribe": lambda: self._subscribe(id),
            "set push": lambda: self.ask(push("create"), types.TaskPushNotificationConfig(**target, url=HOOK)),
            "get push": lambda: self.ask(push("get"), types.GetTaskPushNotificationConfigRequest(**target)),
            "list push": lambda: self.ask(push("list") + "s", types.ListTaskPushNotificationConfigsRequest(task_id=id)),
            "delete push": lambda: self.ask(push("delete"), types.DeleteTaskPushNotificationConfigRequest(**target)),
        }

    def cancel(self, id: str) -> Any:
        return self.ask("cancel_task", types.CancelTaskRequest(id=id))


async def is_unknown(operation: Awaitable[Any]) -> bool:
    try:
        await operation
    except TaskNotFoundError:
        return True
    return False


async def test_a_task_exists_only_for_its_owner() -> None:
    async with Mesh() as mesh:
        for binding in BINDINGS:
            owner = await mesh.client(OWNER, binding)
            others = {
                "another caller": await mesh.client(OTHER, binding),
                "another namespace": await mesh.client(NAMESAKE, binding),
                "another agent": await mesh.client(OWNER, binding, "/agents/legal"),
            }
            new = (await owner.send(skill="plan"))[0].id
            as_457a18f = {"caller": "ada", "namespace": "default", "context": "c1"}
            old = await mesh.node.submit("plan", {"text": "tea"}, about=as_457a18f)
            members = await mesh.node.submit("plan", {"text": "tea"})
            await eventually(lambda: old.question and members.question)  # noqa: B023 - awaited here

            rows = [(who, each, new) for who, each in others.items()]
            rows += [(who, others[who], old.id) for who in ("another caller", "another namespace")]
            for who, client, id in (*rows, ("a member's task", owner, members.id)):
                for name, operation in client.operations(id).items():
                    assert await is_unknown(operation()), (binding, who, name)
                assert await is_unknown(client.send("noon", task_id=id)), (binding, who)
                assert await is_unknown(client.cancel(id)), (binding, who)
                assert id not in await client.listed(), (binding, who)

            for id in (new, old.id):
                for operation in owner.operations(id).values():
                    await operation()
                assert id in await owner.listed()
            assert (await owner.cancel(new)).status.state == CANCELED
            assert (await owner.send("noon", task_id=old.id))[-1].status.state == DONE


async def test_the_owner_is_the_same_over_mcp() -> None:
    async with Mesh() as mesh, MCPGateway(mesh.node, tokens=TOKENS) as gateway, AsyncExitStack() as opened:
        tools = {}
        for token in TOKENS:
            http = await opened.enter_async_context(create_mcp_http_client({"authorization": f"Bearer {token}"}))
            tools[token] = await opened.enter_async_context(
                McpClient(streamable_http_client(gateway.url, http_client=http))
            )
        clients = {token: await mesh.client(token) for token in TOKENS}
        await tools[OWNER].call_tool("plan", {"text": "tea"})
        (over_mcp,) = await clients[OWNER].listed()
        over_a2a = (await clients[OWNER].send(skill="plan"))[0].id
        for id in (over_mcp, over_a2a):
            for token in (OTHER, NAMESAKE):
                assert await is_unknown(clients[token].send("noon", task_id=id))
                for wait in (False, True):
                    refused = await tools[token].call_tool("answer_task", {"task": id, "answer": "1", "wait": wait})
                    assert refused.is_error and "there is no task" in refused.content[0].text
            answered = await tools[OWNER].call_tool("answer_task", {"task": id, "answer": "noon"})
            assert answered.content[0].text == "noon"


async def test_the_agent_that_is_addressed_answers() -> None:
    async with Mesh() as mesh:
        for name in ("sales", "legal"):
            for skill in ("chat", "spell", "work"):
                for binding in BINDINGS:
                    client = await mesh.client(OWNER, binding, f"/agents/{name}/skills/{skill}/")
                    for events in await asyncio.gather(client.send(), client.send()):
                        assert f'text: "{name}"' in str(events), (skill, binding)
                replies = [await mesh.node.remote(f"{name}/{skill}").reply("who?") for _ in range(4)]
                assert {each.text for each in replies} == {name}, skill


async def test_the_tasks_of_others_do_not_crowd_out_a_list(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mesh_access, "LISTED_MAX", 2)
    async with Mesh() as mesh:
        owner, other = await mesh.client(OWNER), await mesh.client(OTHER)
        mine = {(await owner.send(skill=skill))[0].id for skill in ("plan", "work")}
        for _ in range(3):
            await other.send(skill="plan")
            await mesh.node.submit("plan", {"text": "tea"})
        assert await owner.listed() == mine
