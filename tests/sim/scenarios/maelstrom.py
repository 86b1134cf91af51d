"""Runs Maelstrom's workloads and checks, under partitions, crashes and other faults."""

from __future__ import annotations

from gossamer.sim.chaos.draws import draw_plan
from gossamer.sim.chaos.nemesis import Nemesis
from gossamer.sim.convergence import Converged, everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests.sim.clients.maelstrom import SPACE, Clients, Workload

FAULTS_S = 10.0
CLASSES = ("partition", "one_way", "clog", "loss", "latency", "crash", "kill", "pause")
ON_DISK = (*CLASSES, "slow_disk")  # for workloads that write; on the others a slow disk has no effect


def _run_workload(world: World, workload: Workload, classes: tuple[str, ...] = ON_DISK) -> None:
    world.run_until(everybody_sees_everybody, within=10.0)
    clients = Clients(world, workload)
    clients.start()
    nemesis = Nemesis(world, draw_plan(world, FAULTS_S, classes, aimed=False))
    nemesis.run(FAULTS_S)
    clients.stop()
    nemesis.end()
    world.run_until(Converged(SPACE), within=30.0)
    world.run_for(1.0)
    clients.check()


@scenario(nodes=3, seeds=range(5))
def maelstrom_echo(world: World) -> None:
    """Each request is echoed unchanged."""
    _run_workload(world, "echo", CLASSES)


@scenario(nodes=3, seeds=range(5))
def maelstrom_unique_ids(world: World) -> None:
    """No id is generated twice, even across crashes."""
    _run_workload(world, "unique-ids", CLASSES)


@scenario(nodes=5, seeds=range(5))
def maelstrom_broadcast(world: World) -> None:
    """Each acknowledged message reaches all nodes, once."""
    _run_workload(world, "broadcast")


@scenario(nodes=5, seeds=range(5))
def maelstrom_g_set(world: World) -> None:
    """No acknowledged element is lost."""
    _run_workload(world, "g-set")


@scenario(nodes=5, seeds=range(5))
def maelstrom_g_counter(world: World) -> None:
    """The final sum has all acknowledged additions, and any of those with an unknown outcome."""
    _run_workload(world, "g-counter")


@scenario(nodes=5, seeds=range(5))
def maelstrom_pn_counter(world: World) -> None:
    """Like maelstrom-g-counter, with subtractions."""
    _run_workload(world, "pn-counter")
