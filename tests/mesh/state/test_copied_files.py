"""A data directory that was put back from a copy of its files writes to new logs, so no history has to be repaired."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

import pytest

from gossamer import Node
from gossamer.crdt import Map
from gossamer.mesh.base.waits import wait_until
from tests import inside
from tests.lan.lan import NEVER_S


def node_in(data: Path, *others: Node) -> Node:
    bootstrap = [address for other in others for address in other.addresses]
    return Node(data.name, data=data, listen="127.0.0.1:0", discovery=False, bootstrap=bootstrap)


async def agree(*nodes: Node, value: dict) -> None:
    await wait_until(lambda: all(node.space().value == value for node in nodes), 0.01, NEVER_S)
    assert [node.space().value for node in nodes] == [value] * len(nodes)


async def test_both_histories_and_the_edits_of_others_survive_if_a_stale_member_comes_first(tmp_path: Path) -> None:
    till, stale, office = (tmp_path / name for name in ("till", "stale", "office"))
    async with node_in(till) as first, node_in(stale, first) as second:
        first.counter("sales").increment()
        await agree(first, second, value={"sales": 1})
    shutil.copytree(till, tmp_path / "copy")

    async with node_in(till) as first, node_in(office, first) as second:
        first.list("orders").insert(0, Map)
        first.register("consent").set(True)
        for _ in range(20):
            first.counter("sales").increment(10)
            await first.space().flush()
        await agree(first, second, value={"sales": 201, "orders": [{}], "consent": True})
        second.list("orders").map(0)["paid"] = True
        second.space().delete("consent")
        await inside.compact(second)
    shutil.rmtree(till)
    shutil.copytree(tmp_path / "copy", till)

    async with node_in(till) as first:
        first.counter("sales").increment(500)
        await inside.compact(first)
    async with node_in(till) as first, node_in(stale, first) as second:
        first.counter("sales").increment(500)
        await agree(first, second, value={"sales": 1001})
        async with node_in(office, first) as third:
            await agree(first, second, third, value={"sales": 1201, "orders": [{"paid": True}]})
        assert not first.space().rejected_writes()


@pytest.mark.parametrize("how", ["restart", "rename", "copy"])
async def test_only_a_copy_begins_a_new_log_and_it_keeps_its_rights(tmp_path: Path, how: str) -> None:
    data = tmp_path / "old"
    async with node_in(data) as node:
        node.counter("sales").increment()
        node.space("stock").bounded_counter("seats").increment(5)
        actor = node.space().actor
    if how != "restart":
        data = Path((shutil.move if how == "rename" else shutil.copytree)(data, tmp_path / "new"))
    async with node_in(data) as node, asyncio.timeout(NEVER_S):
        assert (node.space().actor != actor) == (how == "copy")
        node.counter("sales").increment()
        node.space("stock").bounded_counter("seats").decrement(5)
        await inside.compact(node)  # also closes former logs, which the original could then not continue
        assert not node.space().retired
        actor = node.space().actor
    async with node_in(data) as node:
        assert (node.space().actor, node.counter("sales").value) == (actor, 2)
