"""What the clients of a gateway get while keepers are out of reach, in the simulator."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")
pytest.importorskip("mcp", reason="needs gossamer[mcp]")

from a2a.server.agent_execution import AgentExecutor
from a2a.server.tasks import TaskUpdater
from a2a.types import AgentCard, ListTasksRequest, Part, StreamResponse, Task, TaskPushNotificationConfig, TaskState
from a2a.utils.errors import InternalError
from google.protobuf.json_format import ParseDict

from gossamer import Agent, TaskContext
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.integrations.a2a.executor import A2AExecutorAgent
from gossamer.mesh.integrations.a2a.listing import listed
from gossamer.mesh.integrations.a2a.push import Push
from gossamer.mesh.integrations.a2a.push_targets import PushTargets
from gossamer.mesh.integrations.a2a.request_info import RequestInfo, Target
from gossamer.mesh.integrations.a2a.task_view import apply_event
from gossamer.mesh.integrations.a2a.tasks import Tasks
from gossamer.mesh.integrations.gateway.base.stopping import Stopping
from gossamer.mesh.integrations.mcp.cancels import OpenCall
from gossamer.mesh.integrations.mcp.progress import Progress
from gossamer.mesh.integrations.mcp.task_tools import TaskCall
from gossamer.mesh.integrations.mcp.tool_access import NodeToolAccess
from gossamer.sim import SimNode, World
from tests.mesh.extensions.tasks.support import start, submit


class Signer(AgentExecutor):
    """Works for 10 s, reports that ``reports`` times, and has its name as the result."""

    def __init__(self, name: str, reports: int) -> None:
        self.name, self.reports = name, reports

    async def execute(self, context: Any, event_queue: Any) -> None:
        task = TaskUpdater(event_queue, context.task_id, context.context_id)
        await asyncio.sleep(10.0)
        for _ in range(self.reports):
            await task.start_work()
        await task.add_artifact([Part(text=self.name)], "result")
        await task.complete()

    async def cancel(self, context: Any, event_queue: Any) -> None:
        pass

    def as_executor(self) -> Agent:
        return A2AExecutorAgent(self, AgentCard(name="sign"))

    def as_function(self) -> Agent:
        agent = Agent("sign")

        @agent.task("sign")
        async def sign(ctx: TaskContext) -> str:
            await asyncio.sleep(10.0)
            for _ in range(self.reports):
                ctx.emit(self.name)
            return self.name

        return agent


def anyone_at(node: SimNode) -> RequestInfo:
    return RequestInfo(node.node, Caller("anyone"), False, "", Target())


def outcome(task: Any) -> tuple[str, dict[str, list[str]]]:
    texts = {each.artifact_id: [part.text for part in each.parts] for each in task.artifacts}
    return TaskState.Name(task.status.state), texts


@pytest.mark.parametrize("agent", [Signer.as_function, Signer.as_executor])
@pytest.mark.parametrize("reports", [None, 1, 3, 9])  # of the majority, whose history may be shorter; None: it has none
def test_clients_get_only_the_end_that_lasts(
    world: World, agent: Any, reports: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    here, other, _ = start(world, 3, lambda _: None)
    here.node.add(agent(Signer("minority", 5)))
    task, tasks, info = submit(world, here, "sign"), Tasks(here.node), anyone_at(here)
    world.run_for(1.0)
    if reports is not None:
        other.node.add(agent(Signer("majority", reports)))
    streamed, pushed = Task(), Task()

    async def send(self: Push, config: Any, body: Any, pauses: Any) -> bool:
        apply_event(pushed, ParseDict(body, StreamResponse()).ListFields()[0][1])
        return True

    async def stream() -> None:
        async for _, updates in tasks.events(await tasks.find(info, task.id)):
            for each in updates:
                apply_event(streamed, each)

    async def get() -> Any:
        return (await tasks.now(await tasks.find(info, task.id))).task()

    async def begin() -> list[asyncio.Task[Any]]:
        targets = PushTargets(here.node)
        targets.put("default", task.id, TaskPushNotificationConfig(url="http://127.0.0.1"), 0)
        push = Push(here.node, tasks, targets, SimpleNamespace(client=lambda _: AsyncMock()))
        call = TaskCall(AsyncMock(), NodeToolAccess(here.node), Stopping(), Progress(AsyncMock())).answer(
            {"task": task.id, "wait": True}
        )
        return [*map(asyncio.create_task, (push.run(), stream(), call))]

    monkeypatch.setattr(Push, "_send", send)
    pushing, streaming, calling = world.run_in(here, begin())
    world.run_for(1.0)
    with world.partition([here]):
        assert world.run(task.result(), 150.0) == "minority" and task.known.is_provisional
        world.run_for(5.0)
        for each in (streamed, pushed, world.run_in(here, get())):
            assert each.status.state == TaskState.TASK_STATE_WORKING
        assert not streaming.done() and not calling.done()
    world.run_until(lambda: streaming.done() and calling.done(), within=90.0)
    world.run_for(1.0)
    pushing.cancel()
    result, (state, texts) = "majority" if reports else "minority", outcome(world.run_in(here, get()))
    assert (state, texts["result"]) == ("TASK_STATE_COMPLETED", [result])
    assert outcome(streamed) == outcome(pushed) == (state, texts)
    assert [each.text for each in calling.result().content] == [result]


@pytest.mark.parametrize("silent", [1, 2, 3])
def test_a_list_has_all_tasks_or_is_an_error(world: World, silent: int, caplog) -> None:
    here, *others = start(world, 4, lambda _: None)
    ids = {submit(world, here).id for _ in range(8)}

    def ids_listed() -> set[str]:
        page = world.run_in(here, listed(Tasks(here.node), anyone_at(here), ListTasksRequest()))
        return {each.id for each in page.tasks}

    with world.partition(others[:silent]):
        world.run_for(15.0)
        if silent < 3:
            assert ids_listed() == ids and ("incomplete" in caplog.text) == (silent == 2)
        else:
            with pytest.raises(InternalError, match=r"incomplete.*n2, n3"):
                ids_listed()
    world.run_for(30.0)
    assert ids_listed() == ids


async def ended_with(**event: Any) -> Any:
    """The result of an MCP call for this last event, as the control socket sends it."""

    async def events(id: str) -> Any:
        fields = {"question": None, "is_parts": False, "voided": (), "step_try": None}
        yield SimpleNamespace(seq=1, text="why", value="result", **fields, **event)

    access = SimpleNamespace(events=events, submit=AsyncMock(return_value="id"))
    return await TaskCall(AsyncMock(meta=None), access, Stopping(), Progress(AsyncMock())).run(
        SimpleNamespace(name="sign", result={}), {}, OpenCall()
    )


async def test_a_provisional_end_from_the_control_socket_is_no_result() -> None:
    result = await ended_with(state="completed", provisional=True)
    assert result.is_error and '"wait": true' in result.content[0].text


@pytest.mark.parametrize("words", ["failed", "was canceled", "was rejected"])
async def test_an_end_without_a_result_is_named(words: str) -> None:
    assert (await ended_with(state=words.split()[-1])).content[0].text.startswith(f"the task {words}: why")


@pytest.mark.parametrize("outage_s", [18.0, 100.0])
def test_a_cancelled_call_cancels_its_task_when_the_keepers_are_back(world: World, outage_s: float) -> None:
    def define(agent: Agent) -> None:
        @agent.task("buy")
        async def buy(ctx: TaskContext) -> None:
            await asyncio.sleep(1000.0)

    here, one, other = start(world, 3, define, workers=["n1"])
    task, stopping = submit(world, here, "buy"), Stopping()

    async def cancel() -> None:
        call = OpenCall()
        call.add_task(NodeToolAccess(here.node), task.id, stopping)
        call.cancel()

    world.run_for(1.0)
    with one.pause(), other.pause():
        world.run_for(1.0)
        world.run_in(here, cancel())
        world.run_for(outage_s)
    world.run_for(30.0)
    assert world.run(task.refresh()).state == "canceled" and not stopping.background
