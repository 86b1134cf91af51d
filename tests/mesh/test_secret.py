"""A mesh gets another secret, none, or its first: what its nodes hold and owe each other outlives that."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from gossamer import Client, DataOfAnotherMesh, MeshError, MeshUnreachable, Node, PeerMisbehaved
from gossamer.sim.convergence import converged, everybody_sees_everybody
from gossamer.sim.world import World

WAYS: list[dict[str, Any]] = [{}, {"secret": "the first"}, {"open": True}, {"secret": "the second"}]


@dataclass
class Row:
    number: int


async def shows(node: Node, value: dict[str, Any]) -> None:
    """Return when ``node`` shows ``value``."""
    async with asyncio.timeout(30):
        changes = node.space().watch()
        while node.space().value != value:
            await anext(changes)


@asynccontextmanager
async def members(folder: Path, *names: str, **how: Any) -> AsyncIterator[list[Node]]:
    """Started nodes that know the first of them, and had no reason to complain of each other."""
    wrong: list[object] = []
    async with AsyncExitStack() as running:
        nodes: list[Node] = []
        for name in names:
            known = nodes[0].addresses if nodes else ()
            node = Node(name, data=folder / name, listen="127.0.0.1:0", discovery=False, bootstrap=known, **how)
            node.observe(lambda fact: wrong.append(fact) if isinstance(fact, PeerMisbehaved) else None)
            nodes.append(await running.enter_async_context(node))
        yield nodes
    assert wrong == []


async def test_from_no_secret_to_a_first_one_to_open_and_back_nothing_is_lost(tmp_path: Path) -> None:
    """Each time somebody joins that never saw any of it before."""
    wrote: dict[str, Any] = {}
    for number, how in enumerate(WAYS):
        async with members(tmp_path, "ann", "ben", f"new-{number}", **how) as (ann, ben, new):
            await shows(ben, wrote)
            for each in (ann, new):
                await shows(each, ben.space().value)
                each.counter("n").increment()
                each.list("l").append(f"{each.name} {number}")
                await shows(ben, each.space().value)
            wrote = ben.space().value
            for each in (ann, new):
                await shows(each, wrote)
        async with members(tmp_path, "ann", **how) as (ann,):  # and ben is away
            ann.counter("n").increment()
            wrote = ann.space().value
    assert wrote["n"] == 3 * len(WAYS) and len(wrote["l"]) == 2 * len(WAYS)


async def test_another_name_is_another_mesh(tmp_path: Path) -> None:
    async with members(tmp_path, "ann", secret="x") as (ann,):
        ann.counter("n").increment()
    with pytest.raises(DataOfAnotherMesh) as told:
        await Node("ann", mesh="office", secret="x", data=tmp_path / "ann", discovery=False).start()
    assert (told.value.data, told.value.owner, told.value.mesh) == (str(tmp_path / "ann"), "default", "office")
    assert isinstance(told.value, MeshError)
    async with members(tmp_path, "ann", secret="y", merge=True) as (ann,):
        assert ann.space().value == {"n": 1}


async def test_another_secret_is_refused_until_one_start_with_merge(tmp_path: Path) -> None:
    for how in ({}, {"secret": "home"}, {}, {"secret": "home"}):
        async with members(tmp_path, "ann", **how) as (ann,):
            ann.counter("n").increment()
    for _ in range(2):
        with pytest.raises(DataOfAnotherMesh, match=r"another secret; nothing was changed.* merge=True"):
            async with members(tmp_path, "ann", secret="club"):
                pass
    for how in ({"secret": "home"}, {"secret": "club", "merge": True}, {"secret": "club"}):
        async with members(tmp_path, "ann", **how) as (ann,):
            assert ann.space().value == {"n": 4}


async def test_a_client_that_runs_the_node_changes_the_secret_only_with_merge(tmp_path: Path) -> None:
    local = {"discovery": False, "listen": "127.0.0.1:0"}
    async with Client(data=tmp_path, secret="home", node=local, timeout=60) as client:
        await client.table("rows", Row).put("1", Row(1))
    with pytest.raises(DataOfAnotherMesh, match="merge=True"):
        async with Client(data=tmp_path, secret="club", node=local, timeout=60) as client:
            await client.table("rows", Row).get("1")
    async with Client(data=tmp_path, secret="club", node={**local, "merge": True}, timeout=60) as client:
        assert await client.table("rows", Row).get("1") == Row(1)


def test_messages_that_waited_are_handled_once_under_the_new_secret(world: World) -> None:
    """A letter in the outbox, one that was handled and is sent again, a dead one, and an answer under its key."""
    a, b = world.spawn(2)
    heard: list[Any] = []
    charged: list[Any] = []

    def listen() -> None:
        @b.node.on_message
        async def hear(message: Any) -> None:
            heard.append(message.body)

        @b.node.on("charge")
        async def charge(request: Any) -> str:
            charged.append(request.body)
            return f"charged {request.body}"

    listen()
    world.run_until(everybody_sees_everybody, within=10.0)
    to = b.node.id
    world.run(a.node.send(to, "before", durable=True))
    assert world.run(a.node.request(to, "charge", 12, key="order 7")) == "charged 12"
    b.crash("kept")
    world.run(a.node.send(to, "late", durable=True, ttl=5.0))
    world.run(a.node.send(to, "waits", durable=True))
    world.run_for(10.0)
    a.stop()
    for each in (a, b):
        each.restart(secret="another one", merge=True)
    listen()
    world.run_until(lambda world: "waits" in heard, within=30.0)
    assert world.run(a.node.request(to, "charge", 12, key="order 7")) == "charged 12"
    (dead,) = a.node.dead_letters()
    world.run(a.node.redeliver(dead.id))
    world.run_until(lambda world: heard == ["before", "waits", "late"], within=30.0)
    assert charged == [12]
    world.run_until(converged, within=10.0)


STARTS: dict[str, dict[str, Any]] = {
    "none": {},
    "first": {"secret": "the first", "merge": True},
    "second": {"secret": "the second", "merge": True},
    "open": {"open": True},
}


def mesh_after(starts: list[str]) -> str:
    """The model: a directory without a secret stays with those that last had the same one."""
    chosen = [start for start in starts if start != "none"] or ["open"]
    return chosen[-1] if starts[-1] != "none" or chosen[-1] == "open" else f"dropped {chosen[-1]}"


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 200))])
def test_directories_share_writes_only_with_those_of_the_same_secret(seed: int, caplog: Any) -> None:
    """Each directory has had any secrets before. Then all run on one machine, and are given each other's addresses."""
    rng = random.Random(seed)
    histories = {f"dir{number}": rng.choices([*STARTS], k=rng.randint(1, 3)) for number in range(5)}
    histories |= {"app": ["first", "none"], "its copy": ["first", "none", "none"], "stranger": ["none"]}

    async def run() -> dict[str, set[str]]:
        for name, starts in histories.items():
            for start in starts[:-1]:
                async with Node(name, data=name, discovery=False, listen="127.0.0.1:0", **STARTS[start]):
                    pass
        caplog.clear()
        async with AsyncExitStack() as running:
            nodes: list[Node] = []
            for name, starts in histories.items():
                known = [address for node in nodes for address in node.addresses]
                node = Node(name, data=name, listen="127.0.0.1:0", bootstrap=known, **STARTS[starts[-1]])
                nodes.append(await running.enter_async_context(node))
                node.map("writers")[name] = True
            await asyncio.sleep(20)
            return {node.name: set(node.map("writers")) for node in nodes}

    with World(seed) as world:
        seen = world.run_in(world.host("laptop"), run(), within=600)
    meshes = {name: mesh_after(starts) for name, starts in histories.items()}
    assert seen == {name: {other for other in meshes if meshes[other] == meshes[name]} for name in meshes}
    warned = {name for name in meshes if f"{name} was last used with a secret" in caplog.text}
    assert warned == {name for name in meshes if meshes[name].startswith("dropped")}


async def test_a_client_without_a_secret_reads_a_directory_that_has_dropped_its_own(tmp_path: Path) -> None:
    async with members(tmp_path, "ann", secret="the first") as (ann,):
        ann.table("rows", Row).update({"1": Row(1)})
        with pytest.raises(MeshUnreachable):
            async with Client(ann.addresses, timeout=1):
                pass
    async with members(tmp_path, "ann") as (ann,), Client(ann.addresses, timeout=60) as client:
        assert await client.table("rows", Row).get("1") == Row(1)
