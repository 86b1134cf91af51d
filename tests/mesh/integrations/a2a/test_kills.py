"""``kill -9`` of the node that runs a task, in the middle of the stream of an A2A client.

Three nodes have the agent and a gateway each. In every second round the node that is killed is also the client's own
gateway: the client goes on at another one, after the last event that it has seen. ``GOSSAMER_KILLS`` is how many times
a node is killed.
"""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from pathlib import Path
from random import Random
from typing import Any

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")

import httpx
from a2a.client import A2AClientError, ClientCallContext, ClientConfig, create_client
from a2a.types import SubscribeToTaskRequest, TaskState

from gossamer.mesh.extensions.demo.nodes import Cluster, NodeProcess, eventually
from gossamer.mesh.integrations.a2a.task_view import CONTROL
from tests.lan.lan import NEVER_S
from tests.mesh.integrations.a2a.test_a2a import message

KILLS = int(os.environ.get("GOSSAMER_KILLS", "50"))  # one costs about 5 s
ITEMS = 40
PROGRAM = f'''
import asyncio
from gossamer import Agent, TaskContext

agent = Agent("counter")

@agent.task("count")
async def count(ctx: TaskContext) -> str:
    """Count, and go on where the last node was."""
    for number in range((ctx.restored or 0) + 1, {ITEMS} + 1):
        ctx.emit(f"{{number}} ")
        await ctx.checkpoint(number)
        await asyncio.sleep(0.02)
    return "done"
'''


class Watcher:
    """A client that keeps what it saw, and goes on after that at any gateway."""

    def __init__(self) -> None:
        self.seen: list[int] = []  # numbers of events
        self.text = ""
        self.id = ""
        self.streams = 0  # that it needed after the first event
        self.is_over = False

    async def begin(self, url: str) -> None:
        """Submit the task, and see its first event."""
        async with aclosing(self._events(url)) as events:
            await anext(events)

    async def follow(self, url: str, *, at: int = -1, then: Callable[[], Awaitable[Any]] | None = None) -> None:
        """Go on after the last event that was seen, until the task has ended, or the gateway has. ``then`` is called
        once, when an event has at least the number ``at``."""
        self.streams += 1
        async for seq in self._events(url):
            if then is not None and seq >= at:
                await then()
                then = None

    async def _events(self, url: str) -> AsyncGenerator[int]:
        headers = {"A2A-Extensions": CONTROL, "Last-Event-ID": str(self.seen[-1] if self.seen else 0)}
        context = ClientCallContext(service_parameters=headers)
        http = httpx.AsyncClient(timeout=NEVER_S)
        try:
            async with await create_client(url, ClientConfig(httpx_client=http)) as client:
                if self.id:
                    events = client.subscribe(SubscribeToTaskRequest(id=self.id), context=context)
                else:
                    events = client.send_message(message(id=os.urandom(8).hex(), data={}), context=context)
                async for event in events:
                    self._take(getattr(event, event.WhichOneof("payload")))
                    yield self.seen[-1]
                    if self.is_over:
                        return
        except A2AClientError, httpx.HTTPError:
            pass  # it was killed

    def _take(self, event: Any) -> None:
        seq = int(event.metadata[CONTROL]["seq"])
        if hasattr(event, "artifacts"):  # the task as it was at an event
            if self.id:
                assert seq == self.seen[-1]
                return
            self.id = event.id
            self.text = "".join(part.text for each in event.artifacts for part in each.parts)
        elif hasattr(event, "artifact"):
            self.text += "".join(each.text for each in event.artifact.parts)
        if not self.seen or seq != self.seen[-1]:  # one event may mean two updates
            self.seen.append(seq)
        if hasattr(event, "status"):
            self.is_over = event.status.state == TaskState.TASK_STATE_COMPLETED


@pytest.mark.soak
@pytest.mark.timeout(0)
async def test_every_event_comes_once(tmp_path: Path) -> None:
    rng, program = Random(7), tmp_path / "counter.py"
    program.write_text(PROGRAM)
    own = repeated = 0
    async with Cluster() as cluster:
        nodes = [cluster.add_node(name, program, "--a2a", "127.0.0.1:0") for name in ("a", "b", "c")]
        urls = {each.name: (await each.start())["a2a"] for each in nodes}
        for number in range(KILLS):
            assert await eventually(lambda: all_see_all(nodes), NEVER_S)
            watcher = Watcher()
            await watcher.begin(urls[rng.choice("abc")])
            runner = await eventually(lambda id=watcher.id: runner_of(nodes[0], id), NEVER_S)
            victim = next(each for each in nodes if each.name == runner)
            others = [each for each in nodes if each.name != runner]
            first = runner if number % 2 else rng.choice(others).name
            own += first == runner
            await watcher.follow(urls[first], at=rng.randrange(5, ITEMS), then=victim.kill)
            assert watcher.is_over == (first != runner), "a stream ends only with its own gateway"
            while not watcher.is_over:
                await watcher.follow(urls[rng.choice(others).name])
            assert watcher.seen == list(range(watcher.seen[0], watcher.seen[-1] + 1)), f"round {number}"
            counted = watcher.text.removesuffix("done").split()
            assert list(dict.fromkeys(counted)) == [str(each + 1) for each in range(ITEMS)], f"round {number}"
            repeated += len(counted) - ITEMS
            urls[runner] = (await victim.start())["a2a"]
            print(f"round {number + 1}: {len(watcher.seen)} events, {watcher.streams} streams", flush=True)
    print(f"{KILLS} kills, {own} of them of the client's gateway; {repeated} items were emitted again")


async def runner_of(node: NodeProcess, id: str) -> str:
    """The node that runs a task; "" while it waits for one."""
    return str((await node.ask("task-show", id=id))["node"] or "")


async def all_see_all(nodes: list[NodeProcess]) -> bool:
    return all([list((await each.states()).values()).count("alive") == len(nodes) for each in nodes])
