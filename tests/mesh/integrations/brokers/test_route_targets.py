"""What the target of a route decides: the consumer group, and the arguments for a body that is not an object."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from gossamer import Agent, MemoryBroker, RouteStopped
from gossamer.mesh.integrations.brokers.bodies import ANYTHING, CONTENT_TYPE, JSON, decode
from gossamer.mesh.integrations.brokers.broker import Record
from gossamer.sim import World
from tests.mesh.integrations.brokers.test_routes import Machine, bridge


class Row(msgspec.Struct):
    n: int


def offer(world: World, machine: Machine, function: Any) -> None:
    async def add() -> None:
        agent = Agent("shop")
        agent.task("order")(agent.capability("order")(function))
        machine.node.add(agent)

    world.run_in(machine, add())


def test_each_mesh_and_namespace_has_its_own_consumer_group(world: World) -> None:
    groups = []

    class Queue(MemoryBroker):
        async def subscribe(self, unacknowledged_max: int, group: str = "gossamer") -> None:
            groups.append(group)
            await super().subscribe(unacknowledged_max, group)

    for mesh in "default", "staging", "staging":
        (one,) = world.spawn(1, mesh=mesh)
        for target in "task:order", "task:order?namespace=eu":
            world.run_in(one, bridge(world, one, Queue(), target).ready())
    assert len(set(groups)) == 4 and groups[2:4] == groups[4:]
    assert groups[:3:2] == ["gossamer.task.order", "gossamer.staging.task.order"]


@pytest.mark.parametrize("kind", ["task", "call"])
@pytest.mark.parametrize("annotation", [dict | None, int | None, Row | None, Any])
def test_a_tombstone_reaches_a_parameter_that_takes_none(world: World, kind: str, annotation: Any) -> None:
    (one,), queue, got = world.spawn(1), MemoryBroker(), []

    async def order(row: Any) -> None:
        got.append(row)

    order.__annotations__["row"] = annotation
    offer(world, one, order)
    queue.put(b"")
    queue.put(b"null")
    bridge(world, one, queue, f"{kind}:order")
    world.run_until(lambda: got == [None, None], within=20)


def test_a_context_without_its_annotation_is_named_as_an_argument(world: World) -> None:
    (one,), queue = world.spawn(1), MemoryBroker()

    async def order(ctx, image: bytes) -> None: ...

    offer(world, one, order)
    queue.put(b"\xff")
    with pytest.raises(RouteStopped, match="'ctx', 'image'"):
        world.run_in(one, bridge(world, one, queue, "task:order").wait())


@pytest.mark.parametrize("kind", ["task", "call"])
@pytest.mark.parametrize(("body", "expected"), [(b"", 5), (b"null", None)])
def test_null_is_not_replaced_by_a_default(world: World, kind: str, body: bytes, expected: int | None) -> None:
    (one,), queue, got = world.spawn(1), MemoryBroker(), []

    async def order(limit: int | None = 5) -> None:
        got.append(limit)

    offer(world, one, order)
    queue.put(body)
    bridge(world, one, queue, f"{kind}:order")
    world.run_until(lambda: got == [expected], within=20)


@pytest.mark.parametrize("kind", ["task", "call"])
@pytest.mark.parametrize("annotation", [int, dict, Row])
@pytest.mark.parametrize("body", ["", "null"])
def test_a_missing_body_is_named_as_the_cause(world: World, kind: str, annotation: Any, body: str) -> None:
    (one,), queue = world.spawn(1), MemoryBroker()

    async def order(row: Any) -> None: ...

    order.__annotations__["row"] = annotation
    offer(world, one, order)
    queue.put(body.encode())
    route = bridge(world, one, queue, f"{kind}:order")
    world.run_until(lambda: not route.is_running, within=20)
    assert f"the body is {body or 'empty'}" in route.problem


def test_a_tombstone_may_have_a_content_type() -> None:
    assert decode([Record(b"", headers={CONTENT_TYPE: JSON})], ANYTHING) == [None]
