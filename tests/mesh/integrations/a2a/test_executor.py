"""One ``AgentExecutor`` runs in the SDK's own server and on the mesh, and the two are compared."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")
pytest.importorskip("starlette", reason="needs gossamer[a2a]")

import httpx
from a2a.helpers import new_task_from_user_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import AgentCard, Message, Part, Role, TaskState
from google.protobuf.json_format import MessageToDict, ParseDict
from starlette.applications import Starlette

from gossamer import Node
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.integrations.a2a.executor import A2AExecutorAgent
from gossamer.mesh.integrations.a2a.gateway import A2AGateway
from gossamer.mesh.integrations.gateway.backends.on_mesh import MeshBackend
from gossamer.mesh.integrations.gateway.http.server import address_of, listen, serving
from tests.mesh.cli.fake_node import eventually
from tests.mesh.integrations.a2a.test_a2a import CARD, TOKEN
from tests.mesh.integrations.gateway.agents import ANY, two_nodes

OWN = {
    "name": "host", "description": "Books tables.", "version": "2.1", "iconUrl": "https://example.com/icon.png",
    "provider": {"organization": "Tea House", "url": "https://example.com"},
    "defaultInputModes": ["text/markdown"], "defaultOutputModes": ["text/html"],
    "skills": [
        {"id": "book", "name": "Book", "description": "Books one.", "tags": ["food"], "examples": ["for two"]},
        {"id": "pay/now", "name": "Pay", "description": "Pays.", "tags": ["money"], "inputModes": ["image/png"]},
    ],
}  # fmt: skip
EXTENSION = "https://example.com/extension"
HEADERS = {"A2A-Version": "1.0", "A2A-Extensions": EXTENSION, "X-Trace": "t1"}


class Host(AgentExecutor):
    """Does what the words of a message say, and records all that it sees."""

    def __init__(self) -> None:
        self.seen: list[Any] = []
        self.last: Any = None
        self.may_continue, self.running = asyncio.Event(), set[str]()

    def _see(self, what: str, context: Any) -> None:
        self.last, state = context, context.call_context.state
        protos = (context.message, context.configuration, context.current_task)
        self.seen.append([
            what, [each and MessageToDict(each) for each in protos], context.metadata, context.tenant,
            sorted(context.requested_extensions), state["headers"].get("x-trace"), state.get("method"),
            context.call_context.user.is_authenticated, context.task_id in self.running,
        ])  # fmt: skip

    async def execute(self, context: Any, event_queue: Any) -> None:
        self._see("execute", context)
        task = TaskUpdater(event_queue, context.task_id, context.context_id)
        self.running.add(context.task_id)
        try:
            for word in context.get_user_input().split():
                await self._do(word, context, task, event_queue)
        finally:
            self.running.discard(context.task_id)

    async def _do(self, word: str, context: Any, task: Any, queue: Any) -> None:
        said = Message(message_id=word, role=Role.ROLE_AGENT, parts=[Part(text=word)], context_id=context.context_id)
        match word:
            case "reply":
                await queue.enqueue_event(said)
            case "begin":
                new = new_task_from_user_message(context.message)
                new.metadata["table"] = 7
                await queue.enqueue_event(new)
            case "work":
                await task.update_status(TaskState.TASK_STATE_WORKING, said, metadata={"step": 1})
            case "draft" | "final" | "more":
                await task.add_artifact([Part(text=word)], "bill", append=word == "more", metadata={word: True})
            case "picture":
                await task.add_artifact([Part(raw=b"\x89" * 200_000, media_type="image/png")], "picture")
            case "wait":
                await self.may_continue.wait()
                self.may_continue.clear()
            case _:
                await getattr(task, word)(said)

    async def cancel(self, context: Any, event_queue: Any) -> None:
        self._see("cancel", context)
        said = Message(message_id="bye", role=Role.ROLE_AGENT, parts=[Part(text="bye")])
        await TaskUpdater(event_queue, context.task_id, context.context_id).cancel(said)


class Server:
    """A client of one server, which records each response."""

    def __init__(self, http: Any, url: str, executor: Host) -> None:
        self._http, self._url, self.executor = http, url, executor
        self.got: list[Any] = []
        self.id, self._count = "", 0

    async def ask(self, method: str, **params: Any) -> Any:
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        text = (await self._http.post(self._url, json=body, headers=HEADERS)).text
        found = [json.loads(each) for each in re.findall(r"^data: (.*)", text, re.MULTILINE) or [text]]
        found = [each.get("result") or each["error"]["code"] for each in found]
        self.got.append(found)
        return found[0]

    async def send(self, words: str, *, method: str = "SendMessage", **configuration: Any) -> None:
        self._count += 1
        message = {
            "messageId": f"m{self._count}", "role": "ROLE_USER", "parts": [{"text": words}], "taskId": self.id,
            "contextId": "" if self.id else "c1", "metadata": {"to": "you"}, "referenceTaskIds": ["earlier"],
        }  # fmt: skip
        how = {"acceptedOutputModes": ["text/html"], **configuration}
        first = await self.ask(method, message=message, configuration=how, metadata={"turn": self._count}, tenant="t")
        self.id = self.id or (first.get("task", {}).get("id", "") if isinstance(first, dict) else "")

    async def stream(self, words: str, **configuration: Any) -> None:
        await self.send(words, method="SendStreamingMessage", **configuration)

    def story(self) -> Any:
        """All that the client and the executor saw since the last call, without ids of tasks and times."""
        text = json.dumps({"client": self.got, "executor": self.executor.seen}, sort_keys=True)
        text = re.sub(r', "timestamp": "[^"]*"', "", text.replace(self.id or "\0", "ID"))
        self.got, self.executor.seen, self.id = [], [], ""
        return json.loads(re.sub(r'"taskId": "[^"]*"', '"taskId": "ID"', text))


async def a_message(server: Server) -> None:
    await server.send("reply")
    await server.stream("reply")
    await server.send("reply", returnImmediately=True)


async def a_stream(server: Server) -> None:
    await server.stream("begin work draft final more picture complete")
    await server.ask("GetTask", id=server.id)
    await server.ask("GetTask", id=server.id, historyLength=1)
    await server.ask("CancelTask", id=server.id)
    await server.ask("SubscribeToTask", id=server.id)
    await server.send("complete")


async def the_length_of_the_history(server: Server) -> None:
    await server.stream("begin", historyLength=-1)
    await server.stream("begin work requires_input", historyLength=0)
    await server.send("work complete", historyLength=2)


async def three_turns(server: Server) -> None:
    await server.send("begin draft requires_input")
    await server.send("more requires_auth")
    await server.send("work final complete")
    await server.ask("GetTask", id=server.id)


async def a_refusal(server: Server) -> None:
    await server.stream("begin reject")
    await server.ask("GetTask", id=server.id)


async def a_failure(server: Server) -> None:
    await server.send("begin work failed")


async def a_sign_in_elsewhere(server: Server) -> None:
    await server.send("begin requires_auth wait work complete")
    server.executor.may_continue.set()
    while (await server.ask("GetTask", id=server.id))["status"]["state"] != "TASK_STATE_COMPLETED":
        server.got.pop()


async def a_cancel_while_it_runs(server: Server) -> None:
    await server.send("begin wait", returnImmediately=True)
    await server.ask("CancelTask", id=server.id, metadata={"why": "closed"})
    await eventually(lambda: not server.executor.running)


async def a_cancel_while_it_asks(server: Server) -> None:
    await server.stream("begin requires_input")
    await server.ask("CancelTask", id=server.id)


@asynccontextmanager
async def own_server(executor: Host, card: Any) -> AsyncIterator[str]:
    handler, listening = DefaultRequestHandler(executor, InMemoryTaskStore(), card), listen(ANY)
    async with serving(Starlette(routes=create_jsonrpc_routes(handler, "/")), listening):
        yield f"http://{address_of(listening)}"
        await handler.aclose()


async def test_client_and_executor_see_the_same_as_with_the_server_of_the_sdk() -> None:
    card, there, here = ParseDict({**OWN, "capabilities": {"streaming": True}}, AgentCard()), Host(), Host()
    async with (
        own_server(there, card) as url, two_nodes(A2AExecutorAgent(here, card)) as (_, door),
        A2AGateway(door) as gateway, httpx.AsyncClient(timeout=None) as http,
    ):  # fmt: skip
        servers = Server(http, url, there), Server(http, f"{gateway.url}/agents/host", here)
        for scenario in (
            a_message, a_stream, the_length_of_the_history, three_turns, a_refusal, a_failure, a_sign_in_elsewhere,
            a_cancel_while_it_runs, a_cancel_while_it_asks,
        ):  # fmt: skip
            for each in servers:
                await scenario(each)
            wanted, found = (each.story() for each in servers)
            assert wanted["executor"] and found == wanted, scenario.__name__

        shown = (await http.get(f"{gateway.url}/agents/host{CARD}", headers=HEADERS)).json()
        assert {key: shown[key] for key in OWN} == OWN


async def test_an_executor_knows_its_caller_and_moves_without_repeating_or_canceling() -> None:
    card, one, other = ParseDict(OWN, AgentCard()), Host(), Host()
    async with (
        Node("door", mesh="executor-tests", listen=ANY, discovery=False) as door,
        A2AGateway(door, tokens={TOKEN: Caller("ada")}) as gateway,
        httpx.AsyncClient(timeout=None, headers={"authorization": f"Bearer {TOKEN}"}) as http,
    ):
        server = Server(http, gateway.url, one)
        async with Node("first", mesh="executor-tests", listen=ANY, discovery=False, bootstrap=door.addresses) as first:
            first.add(A2AExecutorAgent(one, card))
            await eventually(door.agents)
            await server.send("begin requires_input wait")
            early = asyncio.create_task(server.stream("draft requires_input"))  # it waits for the end of that turn
            await server.ask("GetTask", id=server.id)
            one.may_continue.set()
            await early
        door.add(A2AExecutorAgent(other, card))
        await eventually(lambda: any(each.node.id == door.id for each in door.agents()))
        await server.send("more complete")
    assert [[each[0] for each in host.seen] for host in (one, other)] == [["execute"] * 2, ["execute"]]
    assert server.got[-1][0]["task"]["artifacts"][0]["parts"] == [{"text": "draft"}, {"text": "more"}]
    for call in (one.last.call_context, other.last.call_context):
        assert (call.user.user_name, "authorization" in call.state["headers"]) == ("ada", False)


async def test_a_turn_without_a_question_completes_and_callers_without_a2a_can_read_the_result() -> None:
    card, host = ParseDict(OWN, AgentCard()), Host()
    async with (
        Node("door", mesh="executor-tests", listen=ANY, discovery=False) as node, A2AGateway(node) as gateway,
        httpx.AsyncClient(timeout=None) as http,
    ):  # fmt: skip
        node.add(A2AExecutorAgent(host, card))
        await eventually(node.agents)
        for answer, state in [("final", "COMPLETED"), ("", "COMPLETED"), ("requires_input final", "INPUT_REQUIRED")]:
            server = Server(http, gateway.url, host)
            await server.stream("begin requires_input")
            await server.stream(answer)
            assert (await server.ask("GetTask", id=server.id))["status"]["state"] == f"TASK_STATE_{state}"

        picture = {"raw": b"\x89" * 200_000, "media_type": "image/png"}
        for arguments, result in [
            ({"text": "reply"}, "reply"),
            ({"text": "begin complete"}, "complete"),
            ({"text": "begin draft", "parts": [{"text": "more complete"}]}, "draftmore"),
            ({"text": "begin draft picture"}, [{"text": "draft"}, picture]),
        ]:
            assert await (await node.submit("book", arguments)) == result

        backend = MeshBackend(node)
        await backend.register_endpoint("host", "host/book")
        remote = node.remote("host", backend=backend)
        replies = [await remote.reply(each) for each in ("begin work requires_input", "final")]
        assert [[part.text for part in each.parts] for each in replies] == [["requires_input"], ["final"]]
