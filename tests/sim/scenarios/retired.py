"""Tests retiring a member, which closes its log, while that member still writes in another partition."""

from __future__ import annotations

from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.protocol.facts import Fact, LogRenewed, WritesLost, WritesRefused
from gossamer.sim.convergence import check_clocks, converged, everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World


def hear[Kind: Fact](node: SimNode, kind: type[Kind]) -> list[Kind]:
    """Return a list that collects the facts of this kind which the node reports from now on."""
    heard: list[Kind] = []
    node.node.observe(lambda fact: heard.append(fact) if isinstance(fact, kind) else None)
    return heard


# Collects garbage and compacts logs every few seconds, so that short scenarios exercise both.
TENDING = NodeConfig(state=StateConfig(gc_interval_s=5.0, fold_frames=8, fold_bytes=2048, durable_every_s=0.5))


@scenario(nodes=4, seeds=range(200), config=TENDING)
def retired_while_away(world: World) -> None:
    """A node is retired while it is cut off and writes. It returns with a new log, and can write."""
    world.run_until(everybody_sees_everybody, within=10.0)
    *others, away = world.nodes
    away.node.counter("n").increment()
    others[0].node.set("s", remove_wins=True).add("x")
    world.run_until(converged)
    with world.partition([away], others):
        for _ in range(3):
            away.node.counter("n").increment(100)  # no other node receives these
        away.node.set("s", remove_wins=True).add("x")
        others[1].node.set("s", remove_wins=True).discard("x")
        others[1].node.text("t").append("gone")
        others[1].node.text("t").delete(0, 4)
        world.run_for(20.0)
        others[0].node.retire(away.node.id)
        world.run_until(lambda world: all(node.node.space("main").retired for node in others), within=60.0)
        world.run_for(2 * TENDING.state.gc_interval_s)  # the others clean up and compact
        check_clocks(world)
        lost = hear(away, WritesLost)
        refused = [hear(node, WritesRefused) for node in others]
        renewed = hear(away, LogRenewed)
    world.run_until(everybody_sees_everybody, within=20.0)
    world.run_until(lambda world: bool(renewed) and converged(world), within=60.0)
    assert [fact.last - fact.first + 1 for fact in lost] == [4]
    world.run_for(2.0)  # until that is on disk
    rejected = away.node.space("main").rejected_writes()  # to be written again, if they still matter
    assert [write.fields for write in rejected[:3]] == [{"amount": 100}] * 3 and len(rejected) == 4
    assert all(fact.origin.node == away.node.id for facts in refused for fact in facts)
    away.node.counter("n").increment(10)
    world.run_until(converged, within=20.0)
    assert {repr(node.node.space("main").value) for node in world.nodes} == {"{'n': 11}"}


@scenario(nodes=5, seeds=range(200), config=TENDING)
def retired_in_a_split(world: World) -> None:
    """One partition retires a node while the other accepts its writes. All keep those writes, and agree on the end of
    its log."""
    world.run_until(everybody_sees_everybody, within=10.0)
    left = world.nodes[:3]
    friend, writer = world.nodes[3:]
    writer.node.counter("n").increment()
    world.run_until(converged)
    with world.partition(left, [friend, writer]):
        writer.node.counter("n").increment(100)
        left[0].node.retire(writer.node.id)
        world.run_for(3.0)
        friend.node.register("seen").set(friend.node.counter("n").value)  # depends on a write beyond the log's end
        world.run_for(3.0)
        assert not converged(world)  # the partition had an effect
        check_clocks(world)
    world.run_until(everybody_sees_everybody, within=20.0)
    world.run_until(
        lambda world: converged(world) and writer.node.space("main").actor not in friend.node.space("main").retired,
        within=60.0,
    )
    world.run_for(2.0)
    assert writer.node.space("main").rejected_writes() == []  # the write was rejected at first, and then accepted
    writer.node.counter("n").increment(1000)
    world.run_until(converged, within=30.0)
    assert {node.node.counter("n").value for node in world.nodes} == {1101}
    assert {repr(sorted(node.node.space("main").retired.values())) for node in world.nodes} == {
        repr(sorted(friend.node.space("main").retired.values()))
    }
