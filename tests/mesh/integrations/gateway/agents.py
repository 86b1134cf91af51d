"""Two nodes on loopback: agents live on one, gateways on the other or on both."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager

from gossamer import Agent, Call, Node, Part
from tests.mesh.cli.fake_node import eventually

ANY = "127.0.0.1:0"


def worker() -> tuple[Agent, list[str]]:
    """An agent with a function of each kind, and what happened to it."""
    agent, log = Agent("worker", tags=["text"]), list[str]()

    @agent.capability("translate", tags=["language"], idempotent=True)
    async def translate(text: str, to: str = "en") -> str:
        """Translate a text."""
        return f"{text} in {to}"

    @agent.capability("count")
    async def count(n: int) -> AsyncGenerator[int]:
        """Count up to a number."""
        for number in range(1, n + 1):
            yield number

    @agent.capability("sleep well")
    async def sleep() -> None:
        """Sleep until it is called off."""
        log.append("asleep")
        try:
            await asyncio.Event().wait()
        finally:
            log.append("awake")

    @agent.capability("draw")
    async def draw() -> list[Part]:
        """Draw a picture."""
        return [Part(text="a dot"), Part(raw=b"\x89PNG", media_type="image/png")]

    @agent.capability("remember")
    async def remember(text: str, call: Call) -> str:
        """Say all that was said in this conversation."""
        call.save([*(call.saved or []), text])
        return " ".join(call.saved)

    @agent.capability("fail")
    async def fail(why: str) -> None:
        """Fail."""
        raise ValueError(why)

    return agent, log


@asynccontextmanager
async def two_nodes(*agents: Agent) -> AsyncIterator[tuple[Node, Node]]:
    """``agents`` live on the first, and both know them."""
    async with (
        Node("host", mesh="gateway-tests", listen=ANY, discovery=False) as host,
        Node("door", mesh="gateway-tests", listen=ANY, discovery=False, bootstrap=host.addresses) as access,
    ):
        for agent in agents:
            host.add(agent)
        await eventually(lambda: len(access.agents()) == len(agents))
        yield host, access
