"""A handler has a copy of the context of its local caller, or else of its node's start, on real and simulated loops."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextvars import Context, ContextVar
from typing import Any

import pytest

from gossamer import Node
from gossamer.mesh.messaging.calls import handlers
from gossamer.sim import World

OPTIONS: dict[str, Any] = {"open": True, "listen": "127.0.0.1:0", "discovery": False}
TENANTS = ["north", "south", "west"]
tenant = ContextVar("tenant", default="none")


async def check_all_kinds() -> None:
    seen: asyncio.Queue[tuple[str, str]] = asyncio.Queue()
    server = Node("server", **OPTIONS)

    @server.on_message
    @server.on("ask")
    async def note(received: Any) -> None:
        seen.put_nowait((received.body, tenant.get()))
        tenant.set("set by a handler")

    @server.on("items")
    async def items(request: Any) -> AsyncIterator[None]:
        yield await note(request)

    @server.on("upload")
    async def upload(request: Any) -> None:
        async for name, value in request.body:
            seen.put_nowait((name, value))

    async def parts(name: str) -> AsyncIterator[list[str]]:
        yield [name, tenant.get()]

    async def read(node: Node, name: str) -> list[None]:
        return [item async for item in node.stream("server", "items", name)]

    calls = {
        "send": lambda node, name: node.send("server", name),
        "ack": lambda node, name: node.send("server", name, ack=True),
        "durable": lambda node, name: node.send("server", name, durable=True),
        "request": lambda node, name: node.request("server", "ask", name),
        "key": lambda node, name: node.request("server", "ask", name, key=name),
        "stream": read,
        "upload": lambda node, name: node.request("server", "upload", parts(name)),
    }

    async def call(kind: str, node: Node, name: str) -> None:
        tenant.set(name)
        await calls[kind](node, name)
        assert tenant.get() == name

    tenant.set("start")
    async with server, Node("app", bootstrap=server.addresses, **OPTIONS) as app:
        await app.wait_for_members(2, timeout=60)
        for node in (server, app):
            for kind in calls:
                names = TENANTS * 3 if kind == "send" else TENANTS  # some messages wait in the queue
                await asyncio.gather(*(call(kind, node, name) for name in names))
                is_of_caller = kind == "upload" or node is server
                for _ in names:
                    name, value = await seen.get()
                    assert value == (name if is_of_caller else "start"), (node.name, kind)


@pytest.fixture(autouse=True)
def few_handlers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handlers, "OF_ONE_PEER_MAX", 2 * len(TENANTS))


async def test_on_a_real_loop() -> None:
    await check_all_kinds()


def test_in_the_simulator(world: World) -> None:
    ended = []

    async def main() -> None:
        ended.append(await check_all_kinds())

    world.host("web", main)
    world.run_until(lambda: ended)


def test_a_handler_that_is_closed_from_outside_leaves_that_context_alone(world: World) -> None:
    """The garbage collector does this after a crash."""
    (host,) = world.spawn(1)
    node = host.node
    tasks = []
    node.on("inner")(lambda _: tasks.append(asyncio.current_task()) or asyncio.sleep(60))
    node.on_message(lambda _: node.request(node.id, "inner"))
    world.run(node.send(node.id, None))
    world.run_until(lambda: tasks)
    host.crash()
    other = Context()
    other.run(tasks[0].get_coro().close)
    assert not any(other.values())
