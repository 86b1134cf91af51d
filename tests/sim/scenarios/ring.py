"""Tests that relays cannot deadlock. Four nodes form a ring, and each floods the opposite one through a neighbour."""

from __future__ import annotations

import asyncio

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.messages import Send
from gossamer.mesh.core.config import NodeConfig
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from gossamer.transport.codec import encode_value
from gossamer.transport.config import DialerConfig
from gossamer.transport.lanes import LanesConfig
from tests import inside

BODY_BYTES = 120_000
FLOOD_S = 10.0
ANSWERED_WITHIN_S = 40.0
SMALL = NodeConfig(dialer=DialerConfig(lanes=LanesConfig(window_bytes=1 << 20, outbound_bytes_max=1 << 20)))


@scenario(nodes=4, seeds=range(20), config=SMALL)
def ring(world: World) -> None:
    """Relays with full lanes drop and count messages instead of waiting. All nodes answer again after the flood.

    If a relay stopped receiving until it could forward, each would wait for the next one forever.
    """
    world.run_until(everybody_sees_everybody, within=10.0)
    a, b, c, d = world.nodes
    across = {a: c, b: d, c: a, d: b}
    for member in world.nodes:

        @member.node.on("alive")  # type: ignore[untyped-decorator, unused-ignore]
        async def alive(request: object) -> bool:
            return True

        @member.node.on_message  # type: ignore[untyped-decorator, unused-ignore]
        async def on_message(message: object) -> None:
            """Discard the message."""

    sent = 0

    async def flood(node: SimNode) -> None:
        nonlocal sent
        deadline = world.now + FLOOD_S
        message = Send(encode_value(bytes(BODY_BYTES)))
        while world.now < deadline:
            if node.inside.delivery.relay.send(across[node].node.id, message):  # ``node.send`` would wait
                sent += 1
            else:
                await asyncio.sleep(0.003)  # retry soon, so that its own messages keep the lane full

    with world.partition([a], [c]), world.partition([b], [d]):
        world.run_for(25.0)
        # Fix all routes in the same direction, so that waiting would form a cycle.
        for member, next_hop in ((a, b), (b, c), (c, d), (d, a)):
            relay = member.inside.delivery.relay
            inside.put(relay, paths={across[member].node.id: next_hop.node.id})
            relay.heard = lambda member, neighbour: None
            relay.forget_path = lambda member: None
        with world.bandwidth(500_000):
            for member in world.nodes:
                world.start_in(member, flood(member))
            world.run_for(FLOOD_S)
        answered: set[str] = set()

        async def ask(node: SimNode) -> None:
            while not await _answers(node, across[node]):  # noqa: ASYNC110
                await asyncio.sleep(0.5)  # there is no event for a route that is free again
            answered.add(node.name)

        for member in world.nodes:
            world.start_in(member, ask(member))
        world.run_until(lambda: len(answered) == 4, within=ANSWERED_WITHIN_S)
    dropped = sum(member.node.dropped.get("no_route", 0) for member in world.nodes)
    assert dropped > 0, "no lane was ever full, so nothing was tested"
    world.found(f"{sent} sent, {dropped} dropped by relays")


async def _answers(node: SimNode, other: SimNode) -> bool:
    try:
        return bool(await node.node.request(other.node.id, "alive", timeout=5.0))
    except MeshError:
        return False
