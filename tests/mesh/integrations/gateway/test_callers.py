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
from a2a.utils.errors import InternalError, InvalidParamsError, TaskNotFoundError, UnsupportedOperationError
from mcp import Client as McpClient
from mcp import MCPError
from mcp.client.streamable_http import streamable_http_client
from mcp.shared._httpx_utils import create_mcp_http_client

from gossamer import Agent, Call, Node, TaskContext
from gossamer.mesh.extensions.http.admission import Limits
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.integrations.a2a.gateway import A2AGateway
from gossamer.mesh.integrations.gateway.base import mesh_access, stopping
from gossamer.mesh.integrations.gateway.http.outbound import Outbound
from gossamer.mesh.integrations.mcp.server import MCPGateway
from tests.mesh.cli.fake_node import eventually
from tests.mesh.integrations.a2a.test_a2a import message
from tests.mesh.integrations.gateway.agents import ANY

OWNER, OTHER, NAMESAKE = "a" * 16, "b" * 16, "c" * 16
ANYONE = "d" * 16
TOKENS = {OWNER: Caller("ada"), OTHER: Caller("bob"), NAMESAKE: Caller("ada", "elsewhere"), ANYONE: Caller("anyone")}
HAS_GRPC = find_spec("grpc") is not None  # the extra gossamer[a2a-grpc]
needs_grpc = pytest.mark.skipif(not HAS_GRPC, reason="needs gossamer[a2a-grpc]")
with_each_binding = pytest.mark.parametrize(
    "bindings", [pytest.param(["JSONRPC", "HTTP+JSON"], id="http"), pytest.param(["GRPC"], id="grpc", marks=needs_grpc)]
)
HOOK = "http://localhost:9/hook"  # it is deleted before the task has another event
DONE, CANCELED = types.TaskState.TASK_STATE_COMPLETED, types.TaskState.TASK_STATE_CANCELED


def department(name: str, namespace: str = "default") -> Agent:
    agent = Agent(name, namespace=namespace)

    @agent.capability("chat")
    async def chat(text: str) -> str:
        return name

    @agent.capability("spell")
    async def spell(text: str) -> AsyncGenerator[str]:
        yield name

    @agent.task("work")
    async def work(text: str) -> str:
        return name

    @agent.task("plan")
    async def plan(text: str, ctx: TaskContext) -> str:
        return str(await ctx.ask("When?"))

    @agent.capability(f"{name}-note")
    @agent.capability(f"{name}-note-too")
    @agent.capability("note")
    async def note(text: str, call: Call) -> str:
        call.save([*(call.saved or []), text])
        return f"{name}: {' '.join(call.saved)}"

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
        self.http = await opened.enter_async_context(httpx.AsyncClient(timeout=None))
        if HAS_GRPC:
            import grpc

            self._channel = await opened.enter_async_context(grpc.aio.insecure_channel(self.gateway.grpc_address))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.opened.aclose()

    async def client(
        self, token: str, binding: str = "JSONRPC", path: str = "/agents/sales", *, at: Any = None
    ) -> Client:
        card = await A2ACardResolver(self.http, (at or self.gateway).url + path).get_agent_card()
        config = ClientConfig(
            httpx_client=self.http, supported_protocol_bindings=[binding], grpc_channel_factory=lambda _: self._channel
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


@pytest.mark.slow
@with_each_binding
async def test_a_task_exists_only_for_its_owner(bindings: list[str]) -> None:
    async with Mesh() as mesh:
        for binding in bindings:
            owner = await mesh.client(OWNER, binding)
            others = {
                "another caller": await mesh.client(OTHER, binding),
                "another namespace": await mesh.client(NAMESAKE, binding),
                "another agent": await mesh.client(OWNER, binding, "/agents/legal"),
            }
            new = (await owner.send(skill="plan"))[0].id
            as_of_0_2 = {"caller": "ada", "namespace": "default", "context": "c1"}
            old = await mesh.node.submit("plan", {"text": "tea"}, about=as_of_0_2)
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


@with_each_binding
async def test_the_agent_that_is_addressed_answers(bindings: list[str]) -> None:
    async with Mesh() as mesh:
        for name in ("sales", "legal"):
            for skill in ("chat", "spell", "work"):
                for binding in bindings:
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


async def test_without_tokens_clients_have_the_tasks_of_members_and_not_those_of_token_holders() -> None:
    async with Mesh() as mesh, A2AGateway(mesh.node, outbound=Outbound(["localhost"])) as unguarded:
        holder, anonymous = await mesh.client(ANYONE), await mesh.client(ANYONE, at=unguarded)
        for owner, other in ((holder, anonymous), (anonymous, holder)):
            request = message("tea", id="the same", skill="plan")
            first, *_ = [each async for each in owner.ask("send_message", request)]
            id = first.task.id
            for name, operation in other.operations(id).items():
                assert await is_unknown(operation()), name
            assert await is_unknown(other.send("noon", task_id=id)) and await is_unknown(other.cancel(id))
            assert id in await owner.listed() - await other.listed()
            assert await is_unknown(other.cancel((await owner.send(skill="spell"))[0].id))
            assert (await owner.send("a", skill="note", context_id="c"))[0].parts[0].text == "sales: a"
        as_of_0_2 = {"caller": "anyone", "namespace": "default", "context": "c1"}
        for about in (None, as_of_0_2):
            task = await mesh.node.submit("plan", {"text": "tea"}, about=about)
            await eventually(lambda: task.question)  # noqa: B023 - awaited here
            assert task.id in await anonymous.listed()
            assert (await anonymous.send("noon", task_id=task.id))[-1].status.state == DONE


async def test_each_agent_has_its_own_value_in_a_conversation() -> None:
    async with Mesh() as mesh:
        client = await mesh.client(OWNER, path="")

        async def say(text: str, skill: str, context: str = "c") -> str:
            return str((await client.send(text, skill=skill, context_id=context))[0].parts[0].text)

        for text, skill, reply in (
            ("a", "sales-note", "sales: a"),
            ("b", "legal-note", "legal: b"),
            ("c", "sales-note-too", "sales: a c"),
            ("d", "legal-note", "legal: b d"),
        ):
            assert await say(text, skill) == reply
        async with Node("b", mesh="caller-tests", listen=ANY, discovery=False, bootstrap=mesh.node.addresses) as other:
            other.add(department("temp"))
            await eventually(lambda: sum(each.ready for each in mesh.node.agents()) == 4)
            await say("a", "temp-note", "shared")
            for count in range(1, 6):  # all have this skill, and the one with the value answers
                assert await say("b", "note", "shared") == "temp: a" + " b" * count
        assert (await say("c", "note", "shared")).endswith(": a b b b b b c")


async def test_a_skill_that_cannot_be_reached_has_an_error_with_its_cause() -> None:
    private = Agent("private", callers=["boss"])
    for name in ("secret", "chat"):
        private.capability(name)(lambda text: "private")

    @private.task("job")
    async def job(text: str) -> str:
        return "private"

    async with Mesh() as mesh:
        mesh.node.add(private)
        await eventually(lambda: sum(each.ready for each in mesh.node.agents()) == 4)
        everyone, one = await mesh.client(OWNER, path=""), await mesh.client(OWNER, path="/agents/private")
        for client, skill, error, words in (
            (everyone, "secret", UnsupportedOperationError, "only by boss"),
            (one, "chat", UnsupportedOperationError, "only by boss"),
            (everyone, "typo", InvalidParamsError, "available: "),
            (await mesh.client(OWNER, path="/agents/away"), "", InternalError, "no agent 'away' is available"),
            (await mesh.client(OWNER, path="/agents/away/skills/x"), "", InternalError, "with the skill 'x'"),
        ):
            with pytest.raises(error, match=words):
                await client.send(skill=skill)
        for _ in range(4):
            assert "private" not in str(await everyone.send(skill="chat"))
        assert 'text: "private"' in str(await everyone.send(skill="job")), "the list does not limit tasks"
        mesh.node.add(Agent("boss"))
        await eventually(lambda: len(mesh.node.agents()) == 5)
        assert 'text: "private"' in str(await everyone.send(skill="secret"))


async def test_a_gateway_that_stops_tells_each_open_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stopping, "OPEN_S", 0)
    slow, begun, may_end = Agent("slow"), list[str](), asyncio.Event()

    @slow.task("task")
    @slow.capability("call")
    async def wait(text: str) -> None:
        begun.append(text)
        await may_end.wait()

    @slow.capability("stream")
    async def stream(text: str) -> AsyncGenerator[str]:
        yield text
        await wait(text)

    async with Mesh() as mesh, httpx.AsyncClient(timeout=None, headers={"A2A-Version": "1.0"}) as http:
        mesh.node.add(slow)
        await eventually(lambda: sum(each.ready for each in mesh.node.agents()) == 4)
        rows, skills = {}, ("task", "call", "stream")
        async with A2AGateway(mesh.node) as a2a, MCPGateway(mesh.node) as mcp:
            for skill in skills:
                for method in ("SendMessage", "SendStreamingMessage", "tools/call"):
                    sent = {"messageId": method + skill, "role": "ROLE_USER", "parts": [{"text": "x"}]}
                    url, params = f"{a2a.url}/agents/slow/skills/{skill}", {"message": sent}
                    if method == "tools/call":
                        url, params = mcp.url, {"name": skill, "arguments": {"text": "x"}}
                    body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
                    rows[skill, method] = asyncio.create_task(http.post(url, json=body))
            await eventually(lambda: len(begun) == len(rows))
        ids = {each.id for each in await mesh.node.tasks()}
        for (skill, method), row in rows.items():
            last = (await row).text.strip().splitlines()[-1]
            assert "the gateway was stopped" in last, (skill, method)
            assert any(id in last for id in ids) == (skill == "task"), (skill, method)
        may_end.set()
        assert [await mesh.node.task(id) for id in ids] == [None] * 3


@with_each_binding
async def test_tools_of_one_name_are_all_reached_and_lists_have_pages(bindings: list[str]) -> None:
    counter, writer, slow = Agent("counter"), Agent("writer"), Agent("slow")

    @counter.capability("review")
    async def count() -> int:
        return 1

    @writer.capability("review")
    async def write() -> str:
        return "good"

    @slow.task("review")
    async def review() -> str:
        return "later"

    async with Mesh() as mesh, MCPGateway(mesh.node) as gateway, McpClient(gateway.url) as client:
        for each in (counter, writer, slow):
            mesh.node.add(each)
        await eventually(lambda: sum(each.ready for each in mesh.node.agents()) == 6)
        tools = {each.title or each.name: each for each in (await client.list_tools()).tools}
        for name, text in (("counter/review", "1"), ("writer/review", "good"), ("slow/review", "later")):
            assert (await client.call_tool(tools[name].name)).content[0].text == text
        assert tools["review"].output_schema != tools["counter/review"].output_schema
        assert not (await client.call_tool("review")).is_error
        with pytest.raises(MCPError, match="cursor"):
            await client.list_tools(cursor="made up")

        for binding in bindings:
            owner, push = await mesh.client(OWNER, binding), "{}_task_push_notification_config".format
            id, pages, token = (await owner.send(skill="work"))[0].id, [], ""
            for name in "cab":
                await owner.ask(push("create"), types.TaskPushNotificationConfig(task_id=id, id=name, url=HOOK))
            wanted = types.ListTaskPushNotificationConfigsRequest
            while token or not pages:
                page = await owner.ask(push("list") + "s", wanted(task_id=id, page_size=2, page_token=token))
                pages, token = [*pages, [each.id for each in page.configs]], page.next_page_token
            assert pages == [["a", "b"], ["c"]], binding
            with pytest.raises(InvalidParamsError):
                await owner.ask(push("list") + "s", wanted(task_id=id, page_token="made up"))


async def test_namesakes_have_their_own_rates_and_refusals_reach_clients_that_still_send() -> None:
    limits = Limits(burst=2, requests_per_s=1e-6)
    async with Mesh() as mesh, A2AGateway(mesh.node, tokens=TOKENS, limits=limits) as gateway:
        large = b" " * (12 << 20)

        async def pieces() -> AsyncGenerator[bytes]:
            yield large

        for token, body, status in (
            (OWNER, large, 413),
            (OWNER, pieces(), 413),
            (OWNER, large, 429),
            (NAMESAKE, b"{}", 200),
            ("unknown", large, 401),
        ):
            headers = {"authorization": f"Bearer {token}", "content-type": "application/json", "connection": "close"}
            assert (await mesh.http.post(gateway.url, content=body, headers=headers)).status_code == status
