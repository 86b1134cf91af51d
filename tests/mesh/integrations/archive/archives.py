"""What the tests of archives share: difficult values, an agent, and a database of each kind."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from gossamer import Agent, TaskContext
from tests import services

PASSWORD = "h/u$h:@ it's?"
SERVERS = {"postgresql": services.PostgreSQL, "mongodb": services.MongoDB, "redis": services.Redis}
DATABASES = ["sqlite", *(pytest.param(each, marks=pytest.mark.services) for each in SERVERS)]

TEXTS = ("a\0b", "a␀b", "a␛␀b", "$set", "a.b", "'; DROP TABLE gossamer_tasks; --", '"\\%_*', "a b/\n", "😀")
VALUE = {
    **{each: each for each in TEXTS},
    "$where": {"$gt": ""},
    "numbers": [2**64 - 1, 2**63, -(2**63), 2**53 + 1, 1.0, True, float("inf")],
    "": b"\0\xff",
}


def define(agent: Agent, keep: float = 0.01) -> Agent:
    async def same(value: Any) -> Any:
        return value

    @agent.task("echo", keep=keep)
    async def echo(ctx: TaskContext, value: Any) -> Any:
        return value

    @agent.task("steps", keep=keep)
    async def steps(ctx: TaskContext, count: int, size: int = 1) -> int:
        for number in range(count):
            await ctx.step(f"step {number}", same, "x" * size)
        return count

    @agent.task("wait", retries=0)
    async def wait(ctx: TaskContext) -> None:
        if not await ctx.ask("succeed?"):
            raise ValueError("it was refused")

    @agent.capability("double")
    async def double(value: Any) -> Any:
        await asyncio.sleep(0)
        return value * 2

    return agent


@contextmanager
def database(kind: str, folder: Path) -> Iterator[tuple[str, Any]]:
    """Its URL, and its server. That needs a password, TLS and a client certificate."""
    if kind == "sqlite":
        yield f"sqlite:///{folder}/shared.db?prefix=gossamer", None
        return
    with SERVERS[kind](password=PASSWORD, mutual=True) as server:
        place = {"postgresql": "postgres?", "mongodb": "mesh?authSource=admin&", "redis": "1?"}[kind]
        files = f"password_file={server.password_file}&cacert={server.cacert}&cert={server.client_cert}"
        yield f"{kind}://{server.user}{server.user and '@'}{server.address}/{place}{files}", server
