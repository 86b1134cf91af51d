"""Callers keep what the gateways of release 0.2 have stored for them, and get nothing of other callers."""

from __future__ import annotations

import asyncio
from hashlib import blake2b
from pathlib import Path

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")
pytest.importorskip("mcp", reason="needs gossamer[mcp]")

from gossamer.mesh.integrations.a2a.gateway import A2AGateway
from gossamer.mesh.integrations.gateway.http.outbound import Outbound
from tests.mesh.integrations.gateway.agents import ANY
from tests.mesh.integrations.gateway.test_callers import OTHER, OWNER, Client, Mesh, is_unknown


async def start_gateway(mesh: Mesh, file: Path, *lines: str) -> tuple[Client, Client]:
    """Return the clients with the tokens ``OWNER`` and ``OTHER``."""
    await asyncio.to_thread(file.write_text, "".join(f"{line}\n" for line in lines))
    gateway = A2AGateway(mesh.node, ANY, tokens=file, outbound=Outbound(["localhost"]))
    await mesh.opened.enter_async_context(gateway)
    return await mesh.client(OWNER, at=gateway), await mesh.client(OTHER, at=gateway)


async def stored_task(mesh: Mesh, caller: str, **later_fields: object) -> str:
    about = {"caller": caller, "namespace": "default", "context": "c", **later_fields}
    task = await mesh.node.submit("plan", "tea", about=about)
    async for event in task.events():
        if event.state == "waiting_input":
            break
    return task.id


async def test_a_token_without_a_name_keeps_its_tasks_wherever_its_line_moves(tmp_path: Path) -> None:
    async with Mesh() as mesh:
        old = await stored_task(mesh, "caller-2")
        await stored_task(mesh, "caller-2", is_anonymous=False)  # of a token that has this name since 0.3
        owner, other = await start_gateway(mesh, tmp_path / "first", "# shops", OWNER, OTHER)
        new = (await owner.send(skill="plan"))[0].id
        for operation in owner.operations(old).values():
            await operation()
        for operation in other.operations(old).values():
            assert await is_unknown(operation())

        owner, other = await start_gateway(mesh, tmp_path / "moved", OWNER, OTHER)
        assert await owner.listed() == {old, new}
        assert await other.listed() == set()

        owner, other = await start_gateway(mesh, tmp_path / "corrected", OWNER, f"{OTHER} caller-2")
        assert await owner.listed() == {new}
        assert old in await other.listed()


async def test_a_token_without_a_name_continues_its_conversations(tmp_path: Path) -> None:
    async def note(client: Client, text: str, context: str) -> str:
        (reply,) = await client.send(text, skill="note", context_id=context)
        return reply.parts[0].text

    async with Mesh() as mesh:
        for context, later_fields in {"old": {}, "namesake": {"caller": "default/caller-1"}}.items():
            id = blake2b(f"default\0caller-1\0sales\0talk\0{context}".encode(), digest_size=16).hexdigest()
            mesh.node.space("mesh.a2a").register(f"talk/{id}").set({"saved": ["a"], "at": 1, **later_fields})
        owner, other = await start_gateway(mesh, tmp_path / "tokens", OWNER, OTHER)
        assert await note(other, "x", "old") == "sales: x"
        assert await note(owner, "b", "old") == "sales: a b"
        assert await note(owner, "c", "old") == "sales: a b c"
        assert await note(owner, "b", "namesake") == "sales: b"
