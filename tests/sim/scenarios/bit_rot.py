"""Tests corrupted records: they are never served, and their content is restored from peers or reported as lost."""

from __future__ import annotations

from functools import partial

from gossamer.mesh.state.base import records
from gossamer.sim.checkers.bounds import quiet
from gossamer.sim.clients.workload import Workload
from gossamer.sim.convergence import converged, everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World


@scenario(nodes=4, seeds=range(10))
def bit_rot(world: World) -> None:
    """A node catches up completely after a partition, although records on its peers' disks were corrupted."""
    world.run_until(everybody_sees_everybody, within=10.0)
    away, *others = world.nodes
    with world.partition([away], others):
        for number in range(30):
            for node in others:
                node.node.counter("n").increment()
            world.run_for(0.1)
            if number == 15:
                world.run_for(5.0)
        for node in others[:2]:
            node.rot(40)
    world.run_until(everybody_sees_everybody, within=20.0)
    world.run_until(converged, within=30.0)
    assert away.node.counter("n").value == 90


ROUNDS = 4


def _is_exempt(node: SimNode, any_record: bool, table: str, key: bytes) -> bool:
    """Restrict corruption to the node's own frames, unless ``any_record`` is set."""
    return not any_record and (table != records.FRAMES or records.read_origin(key).node != node.node.id)


@scenario(nodes=4, seeds=range(20))
def last_copies_rot(world: World) -> None:
    """A node writes while it is cut off, and the only copies of its records are corrupted. It reports the damage, and
    returns the acknowledged writes that it cannot restore."""
    world.run_until(everybody_sees_everybody, within=10.0)
    rng = world.seed.stream("story")
    workload = Workload(world, writes_per_s=8.0)
    workload.start()
    for _ in range(ROUNDS):
        away, *others = rng.sample(world.nodes, 4)
        with world.partition([away], others):
            world.run_for(3.0 + rng.random() * 3.0)
            any_record = rng.random() < 0.5
            away.rot(6 if any_record else 40, spare=partial(_is_exempt, away, any_record))
            if rng.random() < 0.75:
                away.crash()
                world.run_for(rng.random())
                away.restart()
            world.run_for(rng.random() * 2.0)
        world.run_for(rng.random() * 3.0)
    workload.stop()
    world.run_until(everybody_sees_everybody, within=20.0)
    world.run_until(converged, within=30.0)
    workload.losses.take_back()
    world.run_until(quiet, within=20.0)
    workload.check_end()
    world.found(f"{workload.summary()}; {len(workload.losses.named)} handed back, {len(workload.losses.gone)} gone")
