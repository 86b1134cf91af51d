"""While two versions of an agent run, clients reach one that takes the arguments which they were shown."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

pytest.importorskip("mcp", reason="needs gossamer[mcp]")

from mcp import Client

from gossamer import Agent
from gossamer.mesh.control.server.socket_server import ControlServer
from gossamer.mesh.extensions.agents.records import Capability
from gossamer.mesh.integrations.gateway.base.mesh_access import offers_of
from gossamer.mesh.integrations.mcp.cli.node_access import ControlAccess
from gossamer.mesh.integrations.mcp.server import MCPGateway
from tests.mesh.cli.fake_node import eventually
from tests.mesh.integrations.gateway.agents import two_nodes


async def test_the_listed_version_answers(tmp_path: Any) -> None:
    old, new, is_warm = Agent("shop"), Agent("shop"), asyncio.Event()

    @old.capability("price", version="1")
    @old.task("order")
    async def first(item: str) -> int:
        return 1

    @new.capability("price", version="2")
    @new.task("order", version=2)
    async def second(item: str, currency: str) -> int:
        return 2

    @new.warmup
    async def warm_up() -> None:
        await is_warm.wait()

    async with two_nodes(old) as (_, door), MCPGateway(door) as gateway, Client(gateway.url) as client:
        control = ControlServer(door, tmp_path, leave=lambda: None, version="0")
        await control.start()
        door.add(new)
        try:
            for version, arguments in ((1, {"item": "tea"}), (2, {"item": "tea", "currency": "EUR"})):
                await eventually(lambda: sum(each.ready for each in door.agents()) == version)  # noqa: B023 - awaited
                assert len(door.agents()) == 2
                tools = {each.name: each.input_schema for each in (await client.list_tools()).tools}
                for name in ("price", "order") * 4:
                    assert {*tools[name]["required"]} == {*arguments}
                    assert (await client.call_tool(name, arguments)).structured_content == {"result": version}
                offer = (await (access := ControlAccess(tmp_path)).offers())["price"]
                assert {(await access.call(offer, arguments)).value for _ in range(8)} == {version}
                is_warm.set()
        finally:
            await control.stop()


@pytest.mark.parametrize(
    ("agent", "older", "only"),
    [
        ("a", Capability("f"), None),
        ("a", Capability("f", streams=True), "2"),
        ("a", Capability("f", arguments={"type": "object"}), "2"),
        ("b", Capability("f", arguments={"type": "object"}), None),
    ],
)
def test_only_a_version_that_is_called_differently_is_left_out(agent: str, older: Capability, only: Any) -> None:
    assert offers_of([(agent, (), older), ("a", (), Capability("f", "2"))])["f"].only_version == only
