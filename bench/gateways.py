"""What a call through an A2A gateway costs its processes, beside ``a2a-sdk``'s own server with its store in memory.

Both answer the same JSON-RPC requests of one client, in short turns: a message that is answered by a message, and one
that is answered by a finished task. The agent lives on the gateway's node, or on another one; then the CPU time
of both counts. ``python -m bench.gateways [--json]``.
"""

import asyncio
import json
import subprocess
import sys
import time
from contextlib import AsyncExitStack, ExitStack
from importlib.util import find_spec
from typing import Any

import aiohttp

from bench.table import Line, show
from gossamer import Agent, Node

ROUNDS = 5
CALLS = 60
TIMES = 0.83  # a call may cost 1.2 times as much as with the SDK's own server
SDK = "a2a-sdk"
HERE = "through a gateway"
THERE = "… to an agent on another node"
KINDS = {"echo": "message", "work": "task"}


def agent() -> Agent:
    """Return an agent that does the same as the SDK's executor ``Echo``."""
    echoes = Agent("echoes")

    @echoes.capability("echo")
    async def echo(text: str) -> str:
        return text

    @echoes.task("work")
    async def work(text: str) -> str:
        return text

    return echoes


async def serve_mesh(role: str, *bootstrap: str) -> None:
    """A node with the gateway, the agent, or both."""
    from gossamer.mesh.extensions.http.admission import Limits
    from gossamer.mesh.integrations.a2a.gateway import A2AGateway

    fast = Limits(requests_per_s=1e6, burst=10**6)
    async with AsyncExitStack() as opened:
        made = Node(role, mesh="bench", listen="127.0.0.1:0", bootstrap=bootstrap, discovery=False)
        node = await opened.enter_async_context(made)
        if role != "gateway":
            node.add(agent())
        while not node.agents("echo"):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        url = "" if role == "agent" else (await opened.enter_async_context(A2AGateway(node, limits=fast))).url
        await answer_cost({"url": url, "address": node.addresses[0]})


async def serve_sdk() -> None:
    """Run the SDK's own server, set up as in its documentation."""
    import uvicorn
    from a2a.helpers import new_text_message
    from a2a.server.agent_execution import AgentExecutor
    from a2a.server.request_handlers import DefaultRequestHandler
    from a2a.server.routes import create_jsonrpc_routes
    from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
    from a2a.types import AgentCapabilities, AgentCard, Part, Task
    from starlette.applications import Starlette

    from gossamer.mesh.integrations.gateway.http.server import address_of, listen

    class Echo(AgentExecutor):  # type: ignore[misc]
        async def execute(self, context: Any, event_queue: Any) -> None:
            text = context.message.parts[0].text
            if context.message.metadata["skill"] == "echo":
                await event_queue.enqueue_event(new_text_message(text))
                return
            await event_queue.enqueue_event(Task(id=context.task_id, context_id=context.context_id))
            task = TaskUpdater(event_queue, context.task_id, context.context_id)
            await task.start_work()
            await task.add_artifact([Part(text=text)])
            await task.complete()

        async def cancel(self, context: Any, event_queue: Any) -> None:
            raise NotImplementedError

    card = AgentCard(name="echoes", capabilities=AgentCapabilities(streaming=True))
    handler = DefaultRequestHandler(agent_executor=Echo(), task_store=InMemoryTaskStore(), agent_card=card)
    listening = listen("127.0.0.1:0")
    app = Starlette(routes=create_jsonrpc_routes(handler, "/"))
    server = uvicorn.Server(uvicorn.Config(app, log_config=None, access_log=False))
    serving = asyncio.create_task(server.serve(sockets=[listening]))
    await answer_cost({"url": f"http://{address_of(listening)}"})
    server.should_exit = True
    await serving


async def answer_cost(endpoints: dict[str, Any]) -> None:
    """Print ``endpoints``. Then answer each line of input with the CPU time used so far."""
    print(json.dumps(endpoints), flush=True)
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    while await lines.readline():
        print(time.process_time(), flush=True)


class Server:
    """A server in a process of its own."""

    def __init__(self, *arguments: str) -> None:
        command = [sys.executable, "-m", "bench.gateways", *arguments]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self._process.stdout is not None
        self.endpoints = json.loads(self._process.stdout.readline())

    def __enter__(self) -> Server:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.communicate()

    def used_s(self) -> float:
        """Its CPU time."""
        assert self._process.stdin is not None and self._process.stdout is not None
        print(file=self._process.stdin, flush=True)
        return float(self._process.stdout.readline())


async def cost_ms(http: aiohttp.ClientSession, servers: list[Server], skill: str, number: int) -> float:
    """Return the mean CPU time that ``servers`` spend on a call."""
    before = sum(server.used_s() for server in servers)
    for at in range(CALLS):
        message = {
            "messageId": f"{number}-{at}", "role": "ROLE_USER", "parts": [{"text": "hello"}],
            "metadata": {"skill": skill},
        }  # fmt: skip
        body = {"jsonrpc": "2.0", "id": at, "method": "SendMessage", "params": {"message": message}}
        url = f"{servers[0].endpoints['url']}/"
        async with http.post(url, json=body, headers={"A2A-Version": "1.0"}) as answer:
            found = await answer.json()
        assert KINDS[skill] in found["result"], found
    return (sum(server.used_s() for server in servers) - before) * 1000 / CALLS


async def measure() -> list[Line]:
    """Measure all servers in turns."""
    with ExitStack() as opened:
        sdk = opened.enter_context(Server("sdk"))
        both = opened.enter_context(Server("both"))
        far = opened.enter_context(Server("agent"))
        near = opened.enter_context(Server("gateway", far.endpoints["address"]))
        sides = {SDK: [sdk], HERE: [both], THERE: [near, far]}
        seen: dict[tuple[str, str], list[float]] = {(side, skill): [] for side in sides for skill in KINDS}
        async with aiohttp.ClientSession() as http:
            for number in range(ROUNDS + 1):  # the first one warms up
                for (side, skill), costs in seen.items():
                    costs.append(await cost_ms(http, sides[side], skill, number))
    lines = []
    for skill, kind in KINDS.items():
        sdk_ms = sorted(seen[SDK, skill][1:])[ROUNDS // 2]
        for side in (HERE, THERE):
            rounds = seen[side, skill][1:]
            lines.append(Line(f"{kind} {side}", rounds, "ms", beside={SDK: sdk_ms}, times={SDK: TIMES}))
    return lines


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["sdk"]:
            asyncio.run(serve_sdk())
        case ["both" | "agent" | "gateway" as role, *bootstrap]:
            asyncio.run(serve_mesh(role, *bootstrap))
        case _ if find_spec("a2a") is None:
            print("needs gossamer[a2a]", file=sys.stderr)
        case _:
            show("gateways", asyncio.run(measure()))
