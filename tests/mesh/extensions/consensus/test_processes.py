"""Locks and keys on real processes, with clients. ``GOSSAMER_SEED`` draws the operations and the cuts."""

from __future__ import annotations

import asyncio
import itertools
import os
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest

from gossamer import Client, MeshUnreachable, NoQuorum, VersionMismatch
from gossamer.sim import Answer, Operation, linearizable
from tests.lan.lan import NEVER_S, Host, Loopback, eventually

SEED = int(os.environ.get("GOSSAMER_SEED", "0"))


@contextmanager
def voters(folder: Path) -> Iterator[Loopback]:
    with Loopback(3, folder) as group:
        group.start("--chaos")
        group.all_alive(10.0)
        group.hosts[0].ask("voters.found", names=[each.name for each in group.hosts])
        yield group


def leader_of(group: Loopback) -> Host:
    """As soon as all voters answer."""

    def found() -> Host | None:
        rows = group.hosts[0].ask("voters.list")
        leaders = [each["name"] for each in rows if each["leader"]]
        is_whole = len(leaders) == 1 and not any(each["problem"] for each in rows)
        return next(each for each in group.hosts if each.name in leaders) if is_whole else None

    return eventually(found, 10.0)[0]


async def until(holds: Callable[[], object]) -> None:
    await asyncio.to_thread(eventually, holds, NEVER_S)


@asynccontextmanager
async def working(
    group: Loopback, count: int, work: Callable[[Client, int], Coroutine[Any, Any, None]]
) -> AsyncIterator[None]:
    """Clients that repeat ``work`` during the block. Each begins at one of the hosts, in turn."""
    is_over = False

    async def repeat(client: Client, number: int) -> None:
        while not is_over:
            await work(client, number)

    async with AsyncExitStack() as opened, asyncio.TaskGroup() as tasks:
        for number in range(count):
            client = Client(group.hosts[number % 3].address, mesh=group.mesh, secret_file=group.secret_file)
            tasks.create_task(repeat(await opened.enter_async_context(client), number))
        yield
        is_over = True


async def increment_while_leaders_are_killed(group: Loopback, clients: int, kills: int) -> None:
    (file := group.folder / "counter").write_text("0")
    tokens: list[int] = []

    async def increment(client: Client, _: int) -> None:
        with suppress(NoQuorum, MeshUnreachable):
            async with client.lock("counter", ttl=10.0) as lease:
                count = int(file.read_text())
                await client.kv("work").get("anything")  # a second holder would overtake it here
                file.write_text(str(count + 1))
                tokens.append(lease.token)

    async def progress() -> None:
        wanted = len(tokens) + 2 * clients
        await until(lambda: len(tokens) >= wanted)

    async with working(group, clients, increment):
        for _ in range(kills):
            await progress()
            leader = await asyncio.to_thread(leader_of, group)
            leader.kill()
            await progress()
            await asyncio.to_thread(leader.start, "--chaos")
    print(f"{len(tokens)} increments")
    assert int(file.read_text()) == len(tokens) and tokens == sorted(set(tokens))


async def record_under_cuts(group: Loopback, clients: int, cuts: int) -> None:
    rng, values = Random(SEED), itertools.count(1)
    histories: dict[str, list[Operation]] = {f"key {number}": [] for number in range(1 + clients // 4)}
    seen: dict[tuple[int, str], tuple[int | None, int]] = {}  # by client and key: a value, and its version
    counts = {"done": 0, "refused": 0}

    async def operate(client: Client, number: int) -> None:
        kv, key, new = client.kv("history", timeout=1.0), rng.choice([*histories]), next(values)
        old, version = seen.get((number, key), (None, 0))
        what, result, call = rng.choice([("read",), ("write", new), ("cas", old, new)]), None, time.monotonic_ns()
        try:
            if what[0] == "read":
                if entry := await kv.entry(key):
                    result, seen[number, key] = entry.value, (entry.value, entry.version)
            else:  # values are unique, so equal versions are equal values
                seen[number, key] = new, await kv.put(key, new, if_version=version if what[0] == "cas" else None)
                result = True
        except VersionMismatch:
            result = False
        except (NoQuorum, MeshUnreachable) as failed:
            counts["refused"] += 1
            if failed.may_take_effect and what[0] != "read":
                histories[key].append(Operation(call, what))
            return
        histories[key].append(Operation(call, what, result, time.monotonic_ns()))
        counts["done"] += 1
        await asyncio.sleep(rng.random() / 20)  # the checker has a budget

    async def more(what: str, count: int) -> None:
        wanted = counts[what] + count
        await until(lambda: counts[what] >= wanted)

    async with working(group, clients, operate):
        for number in range(cuts):
            leader = await asyncio.to_thread(leader_of, group)
            await more("done", 3 * clients)
            alone = rng.choice(group.hosts) if number % 2 else leader
            others = [each for each in group.hosts if each is not alone]
            for host in group.hosts:
                await asyncio.to_thread(host.ask, "cut", nodes=[e.id for e in (others if host is alone else [alone])])
            await more("refused", 1)
            await more("done", 3 * clients)
            for host in group.hosts:
                await asyncio.to_thread(host.ask, "heal")
        await more("done", 3 * clients)
    print(counts)
    assert [linearizable(each, steps_max=5_000_000) for each in histories.values()] == [Answer.YES] * len(histories)


@pytest.mark.slow
def test_a_killed_leader_and_a_cut(tmp_path: Path) -> None:
    with voters(tmp_path) as group:
        asyncio.run(increment_while_leaders_are_killed(group, clients=3, kills=1))
        asyncio.run(record_under_cuts(group, clients=3, cuts=1))


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_twenty_clients_lose_no_increment_while_the_leader_is_killed_ten_times(tmp_path: Path) -> None:
    with voters(tmp_path) as group:
        asyncio.run(increment_while_leaders_are_killed(group, clients=20, kills=10))


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_the_history_of_twenty_clients_under_cuts_is_linearizable(tmp_path: Path) -> None:
    with voters(tmp_path) as group:
        asyncio.run(record_under_cuts(group, clients=20, cuts=10))
