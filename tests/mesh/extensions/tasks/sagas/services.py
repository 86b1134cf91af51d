"""The outside world of the sagas: a booking service with outages, a small bank, and the ledger of both."""

from __future__ import annotations

import asyncio
import time
from typing import NamedTuple

from gossamer import Agent, Fatal
from gossamer.sim import World

BANK_S = 4.0  # the bank serves one caller at a time, so that others wait for it


class Entry(NamedTuple):
    at: float
    kind: str
    key: str
    node: str

    def __str__(self) -> str:
        return f"{self.at:14.4f} {self.node:4} {self.kind:14} {self.key}"


class Ledger:
    def __init__(self, world: World) -> None:
        self.world = world
        self.entries: list[Entry] = []
        self.closed_until = 0.0  # releases fail until then

    def note(self, kind: str, key: str = "", node: str = "") -> None:
        self.entries.append(Entry(self.world.now, kind, key, node))


class Services:
    """What the program of one node can reach."""

    def __init__(self, ledger: Ledger, node: str) -> None:
        self.ledger = ledger
        self.node = node

    def note(self, kind: str, key: str) -> None:
        self.ledger.note(kind, key, self.node)

    async def book(self, key: str, seconds: float) -> None:
        """Like an HTTP request, it takes effect whether or not its caller still waits. Only a crash prevents that."""
        self.note("once", key)
        asyncio.get_running_loop().call_later(seconds, self.note, "effect", key)
        await asyncio.sleep(seconds + 0.01)

    def book_in_thread(self, key: str, seconds: float) -> None:
        self.note("once", key)
        time.sleep(seconds)
        self.note("effect", key)

    async def decline(self, key: str, seconds: float) -> None:
        self.note("once", key)
        await asyncio.sleep(seconds)
        raise Fatal("no room is free")

    async def release(self, key: str) -> None:
        if self.ledger.world.now < self.ledger.closed_until:
            self.note("release failed", key)
            raise ConnectionError("the service is down")
        self.note("release", key)

    def bank(self) -> Agent:
        agent = Agent("bank", max_concurrency=1)

        @agent.capability("charge")
        async def charge(key: str) -> None:
            self.note("once", key)
            self.note("effect", key)
            await asyncio.sleep(BANK_S)

        return agent
