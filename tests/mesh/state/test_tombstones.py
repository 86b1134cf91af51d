"""What removals leave on nodes: beside an absent older member, in expiring tables, and after an erasure."""

import asyncio
from dataclasses import dataclass
from typing import Annotated

import pytest

from gossamer import Counter, NodeConfig, StateConfig, Text
from gossamer.sim import World
from gossamer.sim.convergence import converged
from tests.inside import replicas
from tests.mesh.state.test_erasure import (
    PAGED_MIN,
    marks_in,
    node_in,
    problems_of,
    small_blocks_and_no_secure_delete,  # noqa: F401 - a fixture
)
from tests.mesh.test_older_members import current_release, previous_release, spawn  # noqa: F401 - fixtures

CONFIG = NodeConfig(state=StateConfig(gc_interval_s=5.0))
CLEAN_UP_S = 7


@dataclass
class Order:
    count: Annotated[int, Counter]
    note: Annotated[str, Text]
    lines: list[str]
    groups: dict[str, list[str]]


def mark(number: int) -> str:
    return f"mark-{number:06}-end"


def orders(host):
    return host.node.table("orders", Order)


def test_records_are_purged_and_elements_concealed_beside_an_absent_older_member(world: World) -> None:
    new, old = spawn(world, "new", "old", config=CONFIG)
    old.stop()

    def left() -> list[bool]:
        snapshot = replicas(new.inside.spaces)["main"].doc.snapshot()
        return [b"customer" in snapshot, b"eve@" in snapshot]

    orders(new)["customer"] = Order(1, "note", ["line"], {})
    orders(new).expire(before="d")
    new.node.set("staff", remove_wins=True).discard("eve@example.com")
    world.run_for(CLEAN_UP_S)
    assert left() == [False, False]


def test_a_table_whose_records_expire_does_not_grow(world: World) -> None:
    hosts = world.spawn(3, config=CONFIG)
    sizes = []
    for turn in range(3):
        ids = [f"{turn} {number:03}" for number in range(2 * PAGED_MIN)]
        orders(hosts[turn % 3]).update(dict.fromkeys(ids, Order(1, "note", ["a", "b"], {"g": ["c"]})))
        world.run_until(converged, within=30)
        for host in hosts:
            for id in ids[::4]:
                with orders(host).edit(id) as order:
                    order.count += 1
                    order.note = order.note[1:] + "!"
                    order.lines.reverse()
        world.run_until(converged, within=30)
        for host in hosts[:2]:
            orders(host).expire(before=f"{turn}~")
        world.run_for(CLEAN_UP_S)
        sizes.append([host.node.space().stats() for host in hosts])
    assert all(stats["keys"] == {} and stats["bytes"] < 400 for turn in sizes for stats in turn)


@pytest.mark.parametrize("size", [3, 3 * PAGED_MIN])
async def test_no_file_has_a_removed_element_or_anything_of_an_expired_record(tmp_path, size: int) -> None:
    one, other = tmp_path / "one", tmp_path / "other"
    async with node_in(one, open=True) as first, node_in(other, open=True, bootstrap=first.addresses) as second:
        await first.wait_for_members(2)
        await second.wait_for_members(2)
        table = first.table("orders", Order)
        table.update({mark(at): Order(1, mark(1000), [mark(1001)], {mark(1002): [mark(1003)]}) for at in range(size)})
        for remove_wins in (False, True):
            first.set(f"set {remove_wins}", remove_wins=remove_wins).add(mark(1004))
        first.list("list").append(mark(1005))
        first.map("plain").list(mark(1006)).append(mark(1007))
        await first.space().confirm("all")
        with second.table("orders", Order).edit(mark(0)) as order:
            order.count += 1
        await second.space().confirm("all")
        assert not await problems_of(first)
        assert len(await asyncio.to_thread(marks_in, one)) == size + 8

        table.expire(before="n")
        for remove_wins in (False, True):
            first.set(f"set {remove_wins}", remove_wins=remove_wins).discard(mark(1004))
        first.list("list").clear()
        first.map("plain").delete(mark(1006))
        await first.space().confirm("all")
        assert not await problems_of(first)
        # The other writer of its counter has not cleaned up yet. The key of a list in a plain map stays for good.
        assert await asyncio.to_thread(marks_in, one) == {mark(0).encode(), mark(1006).encode()}
        assert not await problems_of(second)
        await second.space().confirm("all")
        assert not await problems_of(first)
    assert await asyncio.to_thread(marks_in, tmp_path) == {mark(1006).encode()}


def test_a_retired_node_that_has_returned_can_write_after_its_next_restart(world: World) -> None:
    desk, attic = world.spawn(names=["desk", "attic"])
    attic.node.counter("sales").increment()
    world.run_until(converged, within=10)
    node = attic.node.id
    attic.stop()
    desk.node.retire(node)
    world.run_for(8)
    for _ in range(2):
        attic.restart()
        world.run_for(8)
        attic.stop()
    attic.restart()
    attic.node.counter("sales").increment()
    world.run_until(lambda: desk.node.counter("sales").value == 2, within=10)


@dataclass
class Hit:
    count: Annotated[int, Counter] = 0


def test_an_expiring_table_does_not_grow_although_its_writer_runs_only_for_seconds():
    sizes = []
    with World(seed=1) as world:
        server, script = world.spawn(2)
        for _ in range(5):
            world.run_for(3)
            for _ in range(50):
                script.node.table("hits", Hit).add(Hit(1))
            world.run_until(lambda: len(server.node.table("hits", Hit)) == 50)
            script.stop()
            assert server.node.table("hits", Hit).expire(before="~") == 50
            world.run_for(10)
            sizes.append(server.node.space().stats()["bytes"])
            script.restart()
    assert sizes[-1] < 1.1 * sizes[0]
