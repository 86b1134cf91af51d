"""The agent that the A2A conformance kit tests, behind two gateways that are taken in turns for each request.

    git clone --branch 1.0-dev https://github.com/a2aproject/a2a-tck && cd a2a-tck
    python -m tests.mesh.integrations.a2a.conformance_agent 9999            # in this checkout; then in the kit's
    python run_tck.py --sut-host http://127.0.0.1:9999

The kit says with the prefix of a message's id what the agent has to do. docs/reference/gateways.md has the result, and
explains the tests that fail.
"""

from __future__ import annotations

import asyncio
import itertools
import sys
from typing import Any

import aiohttp
from a2a.helpers import new_text_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.tasks import TaskUpdater
from a2a.types import AgentCard, AgentSkill
from a2a.types import Part as OutsidePart
from aiohttp import web

from gossamer.mesh.integrations.a2a.executor import A2AExecutorAgent
from gossamer.mesh.integrations.a2a.gateway import A2AGateway
from gossamer.mesh.integrations.a2a.parts import to_value
from gossamer.mesh.integrations.gateway.http.outbound import Outbound
from tests.mesh.integrations.gateway.agents import two_nodes

PUBLIC = "example.com"  # the kit names it for pushes that it does not look at
RESUBSCRIBE_S = 4.0  # twice the time for which the kit reads a stream
ARTIFACTS = {
    "tck-artifact-text": [{"text": "Generated text content"}],
    "tck-artifact-file-url": [{"url": "https://example.com/output.txt", "filename": "output.txt"}],
    "tck-artifact-file": [{"raw": b"Generated file content", "filename": "output.txt"}],
    "tck-artifact-data": [{"data": to_value({"key": "value", "count": 42})}],
    "tck-stream-001": [{"text": "Stream hello from TCK"}],
    "tck-stream-003": [{"text": "Stream task lifecycle"}],
    "tck-stream-ordering-001": [{"text": "Ordered output"}],
    "tck-stream-artifact-text": [{"text": "Streamed text content"}],
    "tck-stream-artifact-file": [{"raw": b"Generated file content", "filename": "output.txt"}],
    "tck-stream-artifact-chunked": [{"text": "chunk-1 "}, {"text": "chunk-2"}],
}  # fmt: skip


class Kit(AgentExecutor):
    """Does what the kit says."""

    async def execute(self, context: Any, event_queue: Any) -> None:
        wanted = context.message.message_id
        if wanted.startswith("tck-message-response"):
            await event_queue.enqueue_event(new_text_message("Direct message response"))
            return
        task = TaskUpdater(event_queue, context.task_id, context.context_id)
        await task.start_work()
        for prefix, parts in ARTIFACTS.items():
            if wanted.startswith(prefix):
                for number, part in enumerate(parts, 1):
                    kind = {"media_type": "text/plain"} if "filename" in part else {}
                    made = [OutsidePart(**part, **kind)]
                    is_last = number == len(parts)
                    await task.add_artifact(made, "output", "output", append=number > 1, last_chunk=is_last)
                break
        if wanted.startswith("test-resubscribe-message-id"):
            await asyncio.sleep(RESUBSCRIBE_S)
        if wanted.startswith("tck-input-required"):
            await task.requires_input()
        elif wanted.startswith("tck-reject-task"):
            await task.reject()
        else:
            await task.complete(task.new_agent_message([OutsidePart(text="Hello from TCK")]))

    async def cancel(self, context: Any, event_queue: Any) -> None:
        await TaskUpdater(event_queue, context.task_id, context.context_id).cancel()


agent = A2AExecutorAgent(Kit(), AgentCard(name="kit", skills=[AgentSkill(id="answer", name="answer", tags=["kit"])]))


class KitsOnly(Outbound):
    """Pushes go to the kit on this machine. What is for the public address that it names as well is dropped here."""

    def __init__(self) -> None:
        super().__init__(["localhost"], self._found)

    async def _found(self, host: str, _: int) -> list[str]:
        return {"localhost": ["127.0.0.1"], PUBLIC: ["93.184.215.14"]}.get(host, [])

    def client(self, http: Any, **options: Any) -> Any:
        nowhere = http.MockTransport(lambda _: http.Response(200))
        return super().client(http, mounts={f"all://{PUBLIC}": nowhere}, **options)


async def serve(port: int) -> None:
    """Hand each request to the next gateway."""
    async with (
        two_nodes(agent) as (one, other), A2AGateway(one, outbound=KitsOnly(), grpc="127.0.0.1:0") as first,
        A2AGateway(other, outbound=KitsOnly(), grpc="127.0.0.1:0") as second,
    ):  # fmt: skip
        turns = itertools.cycle((first.url, second.url))
        async with aiohttp.ClientSession(auto_decompress=False) as http:

            async def hand_on(request: web.Request) -> web.StreamResponse:
                url = next(turns) + request.path_qs
                async with http.request(
                    request.method, url, data=await request.read(), headers=request.headers
                ) as found:
                    response = web.StreamResponse(status=found.status, headers=found.headers)
                    await response.prepare(request)
                    async for chunk in found.content.iter_any():
                        await response.write(chunk)
                    await response.write_eof()
                    return response

            app = web.Application()
            app.router.add_route("*", "/{path:.*}", hand_on)
            runner = web.AppRunner(app)
            await runner.setup()
            await web.TCPSite(runner, "127.0.0.1", port).start()
            print(f"http://127.0.0.1:{port}, in turns {first.url} and {second.url}", flush=True)
            await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(serve(int(sys.argv[1])))
