"""The backends that gossamer has, each against the suite that a further one can be run against."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any

import pytest

from gossamer import Agent, Node, TaskContext
from gossamer.backend_suite import *  # noqa: F403
from gossamer.backend_suite import talk
from gossamer.mesh.integrations.gateway.backends.base import NoEndpoint
from gossamer.mesh.integrations.gateway.backends.local import LocalBackend
from gossamer.mesh.integrations.gateway.backends.on_mesh import MeshBackend
from gossamer.mesh.integrations.gateway.backends.part_stream import UNREAD_MAX
from gossamer.mesh.integrations.gateway.backends.remote import Remote
from tests.mesh.cli.fake_node import eventually
from tests.mesh.integrations.gateway.agents import two_nodes

__all__ = ["talk"]


@pytest.fixture(params=["local", "mesh", "a2a"])
async def backend(request: pytest.FixtureRequest) -> AsyncIterator[Any]:
    async with AsyncExitStack() as opened:
        if request.param == "local":
            made: Any = LocalBackend()
        else:
            host, access = await opened.enter_async_context(two_nodes())
            made = Elsewhere(host, access)
            if request.param == "a2a":
                pytest.importorskip("a2a", reason="needs gossamer[a2a]")
                from gossamer.mesh.integrations.a2a.gateway import A2AGateway

                gateway = await opened.enter_async_context(A2AGateway(access))
                made = Outside(host, access, gateway.url)
        yield made
        await made.close()


class Elsewhere(MeshBackend):
    """Agents live on another node."""

    def __init__(self, host: Node, access: Node) -> None:
        super().__init__(access)
        self._host, self._access = host, access

    async def spawn_local_agent(self, agent: Agent) -> str:
        self._host.add(agent)
        await eventually(lambda: bool(self._access.agents()))
        return agent.name


def Outside(host: Node, access: Node, url: str) -> Any:
    """Agents live on the mesh, and are reached by A2A."""
    from gossamer.mesh.integrations.a2a.backend import A2ABackend

    class Backend(A2ABackend):
        async def spawn_local_agent(self, agent: Agent) -> str:
            await Elsewhere(host, access).spawn_local_agent(agent)
            await self.register_endpoint(agent.name, f"{url}/agents/{agent.name}")
            return agent.name

    return Backend()


async def test_a_task_that_asks_is_answered_by_the_next_turn() -> None:
    agent = Agent("planner")

    @agent.task("plan")
    async def plan(text: str, ctx: TaskContext) -> str:
        """Plan a day."""
        return f"{text} at {await ctx.ask('When?')}"

    async with two_nodes(agent) as (_, access):
        remote = access.remote("planner")
        reply = await remote.reply("tea")
        assert (reply.text, reply.asks) == ("When?", True)
        reply = await remote.reply("noon")
        assert (reply.text, reply.asks, reply.error) == ("tea at noon", False, "")
        assert "nobody" in (await access.remote("nobody").reply("tea")).error
        with pytest.raises(NoEndpoint):
            await MeshBackend(access).connect("nobody")


@pytest.mark.parametrize("count", [UNREAD_MAX, UNREAD_MAX + 5])
async def test_a_reader_that_is_far_behind_gets_the_rest_with_the_reply(count: int) -> None:
    async def many(text: str) -> AsyncIterator[str]:
        for number in range(count):
            yield f"{number} "

    backend = LocalBackend()
    await backend.register_endpoint("many", many)
    seen = []
    async for each in Remote(backend, "many", "c1").reply_stream("go"):
        seen.append(each)  # the first is read when the last has come: the function never waits
    *parts, reply = seen
    assert reply.text == "".join(f"{number} " for number in range(count))
    assert list(reply.parts[:UNREAD_MAX]) == parts
