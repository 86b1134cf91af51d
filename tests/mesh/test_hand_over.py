"""A node that stops hands over tasks, blobs, partial spaces, quotas and its archive, or reports what is left."""

from __future__ import annotations

from typing import Any

import pytest

from gossamer import Agent, Node
from gossamer.sim import SimNode, World
from tests.mesh.extensions.tasks.support import SECRET, Shop, result_of, submit, waiting_order


def program(name: str, **options: Any) -> Node:
    node = Node(name, secret=SECRET, archive=True, **options)
    Shop(keep=1.0)(node.add(Agent("worker")))
    return node


class Data:
    """One item of each kind, on a node that is alone."""

    def __init__(self, world: World, host: SimNode) -> None:
        self.world = world
        self.archived = submit(world, host)
        self.task = waiting_order(world, host)
        self.blob = world.run(host.node.blobs.put(b"tea"))
        host.node.space("orders", replicas=1).counter("n").increment(3)
        host.node.namespace().quota("seats").grant(7)
        world.run_for(10.0)

    def check_on(self, host: SimNode) -> None:
        """Use all but the archive, which does not survive the restart of a simulated node."""
        world = self.world
        node = host.node
        world.run(node.task(self.task.id).answer(True))
        assert result_of(world, host, self.task) == "pay"
        assert world.run(node.blobs.get(self.blob)) == b"tea"
        space = node.space("orders", replicas=1)
        world.run(space.ready())
        assert space.counter("n").value == 3
        world.run_in(host, node.namespace().quota("seats").take(7))


def reports(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [message for message in caplog.messages if "this node stops" in message]


@pytest.mark.parametrize(("own_data", "other_data"), [("data", "data"), (None, "data"), (None, None), ("data", None)])
def test_a_stop_loses_no_kind_of_data(world: World, caplog, own_data: str | None, other_data: str | None) -> None:
    (leaving,) = world.spawn(1, program=program, data=own_data)
    data = Data(world, leaving)
    (other,) = world.spawn(1, program=program, data=other_data)
    world.run(leaving.node.wait_for_members(2))
    leaving.stop()
    assert not reports(caplog)
    assert [row.id for row in world.run_in(other, other.node.history())] == [data.archived.id]
    if own_data and not other_data:
        other.kill()
        leaving.restart()
    world.run_for(3.0)
    data.check_on(other if other.alive else leaving)


def test_one_warning_at_one_deadline_lists_all_that_is_left(world: World, caplog, monkeypatch) -> None:
    monkeypatch.setattr("gossamer.mesh.core.node.HAND_OVER_S", 1.0)
    leaving, other = world.spawn(2, program=program)
    world.run_for(2.0)
    other.stop()
    data = Data(world, leaving)
    other.restart()
    world.run(leaving.node.wait_for_members(2))
    with other.pause():
        stop = leaving.begin_stop()
        world.run_until(lambda: reports(caplog), within=1.5)
        world.run_until(stop.done)
    (report,) = reports(caplog)
    for kind in ("1 tasks", "1 of this node's blobs", "space 'orders'", "7 units of the quota", "this node's archive"):
        assert kind in report
    leaving.exit()
    leaving.restart()
    world.run_for(15.0)
    data.check_on(leaving)


@pytest.mark.parametrize("count", [1, 10, 25, 50, 100])
@pytest.mark.parametrize("is_broadcast", [False, True])
def test_messages_before_a_stop_on_a_slow_link_arrive_or_are_reported(world, caplog, count, is_broadcast):
    sender, receiver = world.spawn(2)
    received = []
    receiver.node.on_message(lambda message: received.append(message))
    world.run_for(3.0)

    async def send_and_stop(node):
        for _ in range(count):
            await (node.broadcast(bytes(10_000)) if is_broadcast else node.send(receiver.name, bytes(10_000)))
        await node.stop()

    world.bandwidth(100_000)
    world.run_in(sender, send_and_stop(sender.node))
    world.run_for(30.0)
    has_warned = "drain_s" in caplog.text
    assert len(received) == count or has_warned
    assert count > 10 or not has_warned


def test_lost_rights_writes_and_messages_share_one_warning(world, caplog):
    (server,) = world.spawn(1)
    (script,) = world.spawn(1, data=None)
    world.run_for(3.0)
    with world.partition([server], [script]):
        world.run_for(1.0)
        script.node.space().bounded_counter("tea").increment(10)
        world.run_in(script, script.node.publish("news", "done"))
        script.stop()
    (warning,) = [message for message in caplog.messages if " lost" in message]
    assert "bounded counters" in warning
    assert "its last messages and its last writes" in warning
