"""What an invited node does and advises when it lacks a right or other members."""

from __future__ import annotations

import pytest

from gossamer import MemoryBroker
from mesh.trust.statements import Grant
from sim import World
from sim.scenarios.rights import invited, publish


def test_a_route_that_may_not_publish_leaves_the_messages_in_the_broker() -> None:
    with World(0) as world:
        writer, reader = invited(world, writer="writer", reader="reader")
        broker = MemoryBroker("orders")

        async def start():
            broker.put("tea")
            return reader.node.bridge(broker, "topic:orders")

        route = world.run_in(reader, start())
        world.run_for(15.0)
        assert (route.counts.delivered, route.counts.lost) == (0, 0)
        publish(world, writer, lambda: Grant("reader", "topic", "orders", "write", 0))
        world.run_for(5.0)
        assert (route.counts.delivered, route.counts.lost) == (1, 0)


def test_an_invited_node_is_not_advised_to_use_a_secret() -> None:
    with World(0, invited=True) as world:
        (hall,) = world.spawn(listen="127.0.0.1:0", discovery=False)
        with pytest.raises(TimeoutError, match="this machine only: leave out listen="):
            world.run_in(hall, hall.node.wait_for_members(2, timeout=1.0))
