"""What a member holds in a private namespace moves to another member inside, and to none outside."""

from __future__ import annotations

import pytest

from gossamer import Agent, Node, TaskContext
from gossamer.sim import World
from tests.mesh.extensions.namespaces.test_private import HR, Team
from tests.sim.checkers.wiretap import mark
from tests.sim.scenarios.private import grant


def waiter() -> Agent:
    agent = Agent("waiter", namespace=HR)

    @agent.task("wait")
    async def wait(ctx: TaskContext) -> str:
        await ctx.sleep(120.0)
        return mark("result", 1)

    return agent


@pytest.mark.parametrize("leaves_by", ["stop", "stop without a disk", "stop of a laptop", "keeper=False"])
def test_tasks_blobs_spaces_and_quotas_are_handed_over(caplog, leaves_by: str) -> None:
    is_keeper = leaves_by != "stop of a laptop"
    blob = mark("blob", 1).encode()

    def program(name: str, **options: object) -> Node:
        return Node(name, keeper=is_keeper, **options)

    with World(seed=1, invited=True) as world:
        team = Team(world)
        team.sign(grant("first"))
        for member in (team.ann, team.ben):
            member.stop()
        disk = {"data": None} if leaves_by == "stop without a disk" else {}
        (first,) = world.spawn(names=["first"], program=program, **disk)
        world.run_for(15.0)
        team.on(first, lambda it: it.add(waiter()))
        task = team.on(first, lambda it: it.submit("wait", namespace=HR))
        ref = team.on(first, lambda it: it.namespace(HR).blobs.put(blob, copies=1))
        team.on(first, lambda it: it.namespace(HR).space("pay").counter("n").increment(3))
        team.on(first, lambda it: it.namespace(HR).quota("seats").grant(7))
        team.ann.restart()
        world.run_until(lambda: any(peer.name == "ann" and peer.state == "alive" for peer in first.node.members()))
        if leaves_by == "keeper=False":
            first.kill()
            is_keeper = False
            first.restart()
            world.run_for(30.0)
            team.on(team.ann, lambda it: it.namespace(HR).quota("seats").take(7))  # it keeps its share while it runs
            first.crash()
        else:
            world.run_for(1.0)
            first.stop()
            team.on(team.ann, lambda it: it.namespace(HR).quota("seats").take(7))
        assert not [message for message in caplog.messages if "this node stops" in message]
        team.on(team.ann, lambda it: it.add(waiter()), then_s=120.0)
        assert team.on(team.ann, lambda it: it.task(task.id).result()) == mark("result", 1)
        assert team.on(team.ann, lambda it: it.namespace(HR).blobs.get(ref)) == blob
        assert team.on(team.ann, lambda it: it.namespace(HR).space("pay").counter("n").value) == 3
        assert not team.tap.kinds("out")
