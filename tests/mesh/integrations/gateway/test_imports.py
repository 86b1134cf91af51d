"""Agents and tools that live outside, called like those of the mesh."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from gossamer import HandlerFailed, Node, NodeId, ProvidersBusy
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.integrations.gateway.backends.base import NoEndpoint
from tests.lan.lan import NEVER_S
from tests.mesh.cli.fake_node import eventually
from tests.mesh.integrations.gateway.agents import two_nodes, worker

TOKEN = "0123456789abcdef"

SERVER = '''
from mcp.server.mcpserver import MCPServer

server = MCPServer("kettle")

@server.tool()
def boil(cups: int) -> int:
    """Boil water."""
    return cups * 250

@server.tool()
def spill() -> str:
    raise ValueError("it is hot")

server.run()
'''


@pytest.fixture
async def both() -> AsyncIterator[tuple[Node, Node]]:
    """A node whose agents are offered outside, and one of another mesh."""
    async with (
        two_nodes(worker()[0]) as (_, access),
        Node("away", mesh="elsewhere", listen="127.0.0.1:0", discovery=False) as away,
    ):
        yield access, away


async def test_an_agent_outside_is_in_the_directory(both: Any) -> None:
    pytest.importorskip("a2a", reason="needs gossamer[a2a]")
    from gossamer.mesh.integrations.a2a.gateway import A2AGateway

    access, away = both
    async with A2AGateway(access, tokens={TOKEN: Caller("away")}) as gateway:
        with pytest.raises(NoEndpoint):
            await away.import_a2a(f"{gateway.url}/agents/nobody", token=TOKEN)
        for token, cause in ((TOKEN[::-1], "refuses the token"), ("", "give token=")):  # its card is public
            with pytest.raises(NoEndpoint, match=cause):
                await away.import_a2a(f"{gateway.url}/agents/worker", token=token)
        tokens = [TOKEN]
        agent = await away.import_a2a(f"{gateway.url}/agents/worker", token=lambda: tokens[-1], keys=[str(access.id)])
        (listed,) = away.agents("translate")
        assert (listed.name, listed.type, agent.name) == ("worker", "a2a", "worker")
        assert await away.call("translate", {"text": "tea"}) == "tea in en"
        assert await away.call("translate", {"text": "tea", "to": "fr"}) == "tea in fr"
        assert await away.call("translate", "tea") == "tea in en"
        assert [each["media_type"] for each in (await away.call("draw", "a dot"))[1:]] == ["image/png"]
        with pytest.raises(HandlerFailed, match="out of tea"):
            await away.call("fail", {"why": "out of tea"})
        tokens.append(TOKEN[::-1])
        with pytest.raises((HandlerFailed, ProvidersBusy), match=r"refuses.*token"):
            await away.call("translate", "tea")
        await eventually(lambda: away.agents()[0].state == "disconnected", NEVER_S)


async def test_a_card_that_another_key_signed_is_refused(both: Any) -> None:
    pytest.importorskip("a2a", reason="needs gossamer[a2a]")
    from gossamer.mesh.integrations.a2a.gateway import A2AGateway

    access, away = both
    async with A2AGateway(access) as gateway:
        with pytest.raises(NoEndpoint, match="not signed"):
            await away.import_a2a(gateway.url, keys=[str(NodeId(bytes(away.id)))])
        assert not away.agents()


async def test_tools_of_a_server_over_http(both: Any) -> None:
    pytest.importorskip("mcp", reason="needs gossamer[mcp]")
    from gossamer.mesh.integrations.mcp.server import MCPGateway

    access, away = both
    async with MCPGateway(access, tokens={TOKEN: Caller("away")}) as gateway:
        await away.import_mcp(gateway.url, name="tools", prefix="far ", token=TOKEN)
        assert sorted(away.agents()[0].capabilities)[0] == "far count"
        assert await away.call("far translate", {"text": "tea"}) == "tea in en"
        assert await away.call("far count", {"n": 2}) == [1, 2]
        with pytest.raises(HandlerFailed, match="out of tea"):
            await away.call("far fail", {"why": "out of tea"})


@pytest.mark.slow
async def test_tools_of_a_server_that_is_started_here(both: Any, tmp_path: Path) -> None:
    pytest.importorskip("mcp", reason="needs gossamer[mcp]")
    _, away = both
    program = tmp_path / "kettle.py"
    program.write_text(SERVER)
    await away.import_mcp([sys.executable, str(program)])
    (listed,) = away.agents("boil")
    assert (listed.name, listed.type) == ("kettle", "mcp")
    assert listed.capabilities["boil"].description == "Boil water."
    assert await away.call("boil", {"cups": 2}, timeout=NEVER_S) == 500  # it starts now
    with pytest.raises(HandlerFailed, match="spill"):
        await away.call("spill")
