"""What an invited node does and advises when it lacks a right or other members."""

from __future__ import annotations

import pytest

from gossamer import AccessDenied, MemoryBroker
from gossamer.mesh.trust.statements import Grant, Privacy
from gossamer.sim import World
from tests.sim.scenarios.private import grant, sign
from tests.sim.scenarios.rights import invited, publish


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
        with pytest.raises(TimeoutError, match=r"machine only.*listen="):
            world.run_in(hall, hall.node.wait_for_members(2, timeout=1.0))


def test_a_quota_names_the_right_that_makes_it_work() -> None:
    with World(0) as world:
        boss, guest = invited(world, boss="admin", guest="reader")

        async def take(namespace: str) -> None:
            await guest.node.namespace(namespace).quota("calls").take(1)

        sign(world, boss, Privacy("hr"), grant("guest", "read"), Grant("guest", "namespace", "team", "write", 0))
        for each in ("hr", "team"):
            boss.node.namespace(each).quota("calls").grant(10)
        world.run_for(2.0)
        with pytest.raises(AccessDenied, match="grant give guest --namespace hr --key"):
            world.run_in(guest, take("hr"))
        sign(world, boss, grant("guest"))
        world.run_for(2.0)
        world.run_in(guest, take("hr"))
        with pytest.raises(AccessDenied, match="invite guest --role writer"):
            world.run_in(guest, take("team"))
        guest.stop()
        guest.restart(invite=world.invite("guest", "writer"))
        world.run_for(2.0)
        world.run_in(guest, take("team"))


@pytest.mark.parametrize(("kind", "name"), [("topic", "hr.news"), ("space", "hr/main")])
def test_a_member_inside_is_advised_to_get_only_what_it_lacks(kind: str, name: str) -> None:
    with World(0) as world:
        boss, guest = invited(world, boss="admin", guest="reader")

        async def act() -> None:
            if kind == "topic":
                await guest.node.publish(name, 1)
            else:
                guest.node.space(name).counter("n").increment()

        for statement, advice in ((Privacy("hr"), "--namespace hr"), (grant("guest", "read"), f"--{kind} {name}")):
            sign(world, boss, statement)
            world.run_for(1.0)
            with pytest.raises(AccessDenied, match=advice):
                world.run_in(guest, act())
        sign(world, boss, Grant("guest", kind, name, "write", 0))
        world.run_for(1.0)
        world.run_in(guest, act())
