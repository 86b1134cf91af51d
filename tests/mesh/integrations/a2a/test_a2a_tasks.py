"""Tasks for A2A clients, through two gateways: what one has begun the other one knows."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")
pytest.importorskip("starlette", reason="needs gossamer[a2a]")

import httpx
from a2a.client import ClientCallContext, create_client
from a2a.types import (
    CancelTaskRequest,
    GetTaskRequest,
    ListTasksRequest,
    SubscribeToTaskRequest,
    TaskPushNotificationConfig,
    TaskState,
)
from a2a.utils.errors import InternalError, InvalidParamsError, TaskNotFoundError, UnsupportedOperationError
from aiohttp import web
from aiohttp.test_utils import TestServer

from gossamer import Agent, TaskContext
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.integrations.a2a.gateway import A2AGateway
from gossamer.mesh.integrations.a2a.task_view import CONTROL
from gossamer.mesh.integrations.a2a.tasks import Tasks
from gossamer.mesh.integrations.gateway.http.outbound import Outbound
from tests.mesh.cli.fake_node import eventually
from tests.mesh.integrations.a2a.test_a2a import TOKEN, answers, message
from tests.mesh.integrations.gateway.agents import two_nodes

WAITS, DONE = TaskState.TASK_STATE_INPUT_REQUIRED, TaskState.TASK_STATE_COMPLETED


def planner() -> Agent:
    agent = Agent("planner")

    @agent.task("plan")
    async def plan(text: str, ctx: TaskContext) -> str:
        """Plan a day."""
        ctx.emit("thinking")
        return f"{text} at {await ctx.ask('When?')}"

    return agent


@pytest.fixture
async def clients() -> AsyncIterator[tuple[Any, Any]]:
    """Of two gateways, on two nodes."""
    outbound = Outbound(["localhost"])
    async with (
        two_nodes(planner()) as (one, other), A2AGateway(one, outbound=outbound) as first,
        A2AGateway(other, outbound=outbound) as second, await create_client(first.url) as a,
        await create_client(second.url) as b,
    ):  # fmt: skip
        yield a, b


async def begun(client: Any, **fields: Any) -> Any:
    """A task that asks something by now."""
    events = await answers(client, message("tea", **fields))  # one, if it asked before the first was sent
    assert events[-1].status.state == WAITS and events[-1].status.message.parts[0].text == "When?"
    return events[0]


async def test_a_task_goes_on_at_the_other_gateway(clients: Any) -> None:
    one, other = clients
    task = await begun(one, id="m1", context_id="c1")
    there = await other.get_task(GetTaskRequest(id=task.id))
    assert (there.status.state, there.context_id, there.artifacts[0].parts[0].text) == (WAITS, "c1", "thinking")
    first, *updates, last = await answers(other, message("noon", id="m2", task_id=task.id))
    assert (first.id, first.status.state, list(first.artifacts)) == (task.id, TaskState.TASK_STATE_WORKING, [])
    assert last.status.state == DONE
    said = [each.artifact.parts[0].text for each in updates if hasattr(each, "artifact")]
    assert said == ["tea at noon"], "what the caller has already is not said again"
    found = await one.get_task(GetTaskRequest(id=task.id))
    assert [each.parts[0].text for each in found.artifacts] == ["thinking", "tea at noon"]
    assert [each.parts[0].text for each in found.history] == ["tea", "When?", "noon"]
    with pytest.raises(UnsupportedOperationError):
        await answers(one, message("more", id="m3", task_id=task.id))


@pytest.mark.slow
async def test_a_stream_in_which_nothing_happens_is_not_silent() -> None:
    agent = Agent("thinker")

    @agent.task("think")
    async def think() -> None:
        await asyncio.Event().wait()

    request = {
        "jsonrpc": "2.0", "id": 1, "method": "SendStreamingMessage",
        "params": {"message": {"messageId": "m1", "role": "ROLE_USER", "parts": [{"text": "go"}]}},
    }  # fmt: skip
    async with (
        two_nodes(agent) as (one, _), A2AGateway(one) as gateway, httpx.AsyncClient() as http,  # gives up after 5 s
        http.stream("POST", gateway.url, json=request, headers={"A2A-Version": "1.0"}) as stream,
    ):  # fmt: skip
        async for line in stream.aiter_lines():
            if line.startswith(": ping"):
                return
    pytest.fail("the stream ended")


@pytest.mark.parametrize(("answer", "wanted"), [("yes", "True"), (" No.", "False"), ("true", "True")])
async def test_yes_and_no_answer_a_question_for_a_bool(answer: str, wanted: str) -> None:
    agent = Agent("planner")

    @agent.task("plan")
    async def plan(text: str, ctx: TaskContext) -> str:
        return str(await ctx.ask("When?", returns=bool))

    async with two_nodes(agent) as (one, _), A2AGateway(one) as gateway, await create_client(gateway.url) as client:
        task = await begun(client)
        with pytest.raises(InvalidParamsError):
            await answers(client, message("perhaps", id="m2", task_id=task.id))
        await answers(client, message(answer, id="m3", task_id=task.id))
        assert (await client.get_task(GetTaskRequest(id=task.id))).artifacts[0].parts[0].text == wanted


async def test_a_message_that_comes_again_is_the_same_task(clients: Any) -> None:
    one, other = clients
    task = await begun(one)
    assert (await begun(other)).id == task.id, "its answer was lost, perhaps"
    assert (await begun(other, context_id="another")).id != task.id
    await other.get_task(GetTaskRequest(id=task.id))
    assert (await begun(other)).id != task.id, "whoever knows its id has the answer, and wants another one"


async def test_called_off_at_the_other_gateway(clients: Any) -> None:
    one, other = clients
    task = await begun(one)
    assert (await other.cancel_task(CancelTaskRequest(id=task.id))).status.state == TaskState.TASK_STATE_CANCELED
    listed = await one.list_tasks(ListTasksRequest(status=TaskState.TASK_STATE_CANCELED))
    assert [each.id for each in listed.tasks] == [task.id]
    with pytest.raises(TaskNotFoundError):
        await one.get_task(GetTaskRequest(id="nothing"))


async def test_every_event_once_after_a_stream_was_cut(clients: Any) -> None:
    """The extension numbers events, and another gateway goes on after any of them."""
    one, other = clients
    headers = {"A2A-Extensions": CONTROL}
    async for event in one.send_message(message("tea"), context=ClientCallContext(service_parameters=headers)):
        task = event.task
        break
    seen = [_seq(task)]
    context = ClientCallContext(service_parameters={**headers, "Last-Event-ID": str(seen[0])})
    is_answered = False
    async for event in other.subscribe(SubscribeToTaskRequest(id=task.id), context=context):
        payload = getattr(event, event.WhichOneof("payload"))
        if event.HasField("task"):
            assert _seq(payload) == seen[0]
        else:
            seen.append(_seq(payload))
        if not event.HasField("artifact_update") and payload.status.state == WAITS and not is_answered:
            is_answered = True
            await answers(one, message("noon", id="m2", task_id=task.id))
    assert sorted(set(seen)) == list(range(seen[0], max(seen) + 1))
    assert payload.metadata[CONTROL]["phase"] == "completed"


def _seq(payload: Any) -> int:
    return int(payload.metadata[CONTROL]["seq"])


async def test_callers_see_their_own_tasks() -> None:
    from a2a.client import ClientConfig

    tokens = {TOKEN: Caller("ada"), TOKEN + "2": Caller("bob")}
    async with two_nodes(planner()) as (one, _), A2AGateway(one, tokens=tokens) as gateway:
        ada, bob = [
            await create_client(
                gateway.url, ClientConfig(httpx_client=httpx.AsyncClient(headers={"authorization": f"Bearer {token}"}))
            )
            for token in tokens
        ]
        task = await begun(ada)
        assert len((await ada.list_tasks(ListTasksRequest())).tasks) == 1
        assert not (await bob.list_tasks(ListTasksRequest())).tasks
        with pytest.raises(TaskNotFoundError):
            await bob.get_task(GetTaskRequest(id=task.id))
        with pytest.raises(TaskNotFoundError):
            await bob.cancel_task(CancelTaskRequest(id=task.id))


async def test_push_targets_are_told_once(clients: Any) -> None:
    one, other = clients
    told: list[Any] = []

    async def take(request: web.Request) -> web.Response:
        assert request.headers["X-A2A-Notification-Token"] == "t1"
        told.append(await request.json())
        return web.Response()

    app = web.Application()
    app.router.add_post("/hook", take)
    async with TestServer(app) as server:
        task = await begun(one)
        where = f"http://localhost:{server.port}/hook"
        made = TaskPushNotificationConfig(task_id=task.id, url=where, token="t1")
        await other.create_task_push_notification_config(made)
        await answers(other, message("noon", id="m2", task_id=task.id))
        await eventually(lambda: any(_state(each) == "TASK_STATE_COMPLETED" for each in told), 60)
        assert len(told) == len({str(each) for each in told})
        for url in (f"http://127.0.0.1:{server.port}/hook", "file:///hook"):  # only localhost is allowed, by name
            with pytest.raises(InvalidParamsError, match="invalid push target"):
                await one.create_task_push_notification_config(TaskPushNotificationConfig(task_id=task.id, url=url))
    assert [_state(each) for each in told if _state(each)] == ["TASK_STATE_WORKING", "TASK_STATE_COMPLETED"]


async def test_a_push_target_that_was_away_is_told_and_delays_no_other(clients: Any, monkeypatch) -> None:
    monkeypatch.setattr("gossamer.mesh.integrations.a2a.push.TRIES_S", (0.01,) * 10_000)
    one, other = clients
    told: dict[str, list[Any]] = {"here": [], "away": []}
    is_back = False

    async def take(request: web.Request) -> web.Response:
        name = request.match_info["name"]
        if name == "away" and not is_back:
            return web.Response(status=503)
        told[name].append(_state(await request.json()))
        return web.Response()

    app = web.Application()
    app.router.add_post("/{name}", take)
    async with TestServer(app) as server:
        task = await begun(one)
        for name in told:
            made = TaskPushNotificationConfig(task_id=task.id, id=name, url=f"http://localhost:{server.port}/{name}")
            await other.create_task_push_notification_config(made)
        await answers(other, message("noon", id="m2", task_id=task.id))
        await eventually(lambda: "TASK_STATE_COMPLETED" in told["here"], 60)
        assert told["away"] == []
        is_back = True
        await eventually(lambda: "TASK_STATE_COMPLETED" in told["away"], 60)
    assert told["away"] == told["here"]


async def test_a_push_goes_on_after_a_task_could_not_be_read(clients: Any, monkeypatch) -> None:
    monkeypatch.setattr("gossamer.mesh.integrations.a2a.push.POLL_S", 0.05)
    one, other = clients
    events, refused, told = Tasks.events, list[str](), list[Any]()

    async def some(self: Tasks, task: Any, *args: Any, **options: Any) -> AsyncIterator[Any]:
        if "after" in options and not refused:
            refused.append(task.id)
            raise InternalError("no keeper answers")
        async for each in events(self, task, *args, **options):
            yield each

    async def take(request: web.Request) -> web.Response:
        told.append(_state(await request.json()))
        return web.Response()

    app = web.Application()
    app.router.add_post("/hook", take)
    async with TestServer(app) as server:
        task = await begun(one)
        monkeypatch.setattr(Tasks, "events", some)
        made = TaskPushNotificationConfig(task_id=task.id, url=f"http://localhost:{server.port}/hook")
        await other.create_task_push_notification_config(made)
        await eventually(lambda: bool(refused), 60)
        await answers(other, message("noon", id="m2", task_id=task.id))
        await eventually(lambda: "TASK_STATE_COMPLETED" in told, 60)


def _state(told: Any) -> Any:
    return told.get("statusUpdate", {}).get("status", {}).get("state")
