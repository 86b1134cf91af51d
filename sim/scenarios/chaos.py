"""Tests shared state under random combinations of faults, with clients on all nodes and all checkers."""

from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.core.config import NodeConfig
from gossamer.sim.chaos.draws import CORE, draw_plan
from gossamer.sim.chaos.nemesis import Nemesis
from gossamer.sim.checkers.bounds import quiet
from gossamer.sim.checkers.rounds import demand_rounds
from gossamer.sim.clients.workload import WRITES_PER_S, Workload
from gossamer.sim.convergence import converged, everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World

WARM_UP_S = 2.0
FAULTS_S = 25.0
HEAL_WITHIN_S = 40.0
ROUNDS = 4  # anti-entropy rounds after the links return; the retry of a failed commit may take three of them

# With ``join_inline_bytes=0``, small snapshots take the path of large ones, which are joined outside the event loop.
COMPACTING = NodeConfig(
    state=StateConfig(fold_frames=12, fold_bytes=4096, durable_every_s=0.5, join_inline_bytes=0),
)


@scenario(nodes=5, seeds=range(10))
def chaos(world: World) -> None:
    """Five nodes, two writes a second each, all faults for 25 s: nothing acknowledged is lost, and all agree."""
    run_chaos(world)


@scenario(nodes=5, seeds=range(10), config=COMPACTING)
def chaos_folding(world: World) -> None:
    """Like chaos, with twice the writes and a compaction every few seconds, so nodes catch up by snapshots."""
    run_chaos(world, writes_per_s=4.0)


def run_chaos(world: World, writes_per_s: float = WRITES_PER_S) -> None:
    """Warm up, inject faults under load, let the mesh recover, and make the final checks."""
    world.run_until(everybody_sees_everybody, within=10.0)
    workload = Workload(world, writes_per_s)
    workload.start()
    world.run_for(WARM_UP_S)
    nemesis = Nemesis(world, draw_plan(world, FAULTS_S, CORE, aimed=False))
    nemesis.run(FAULTS_S)
    workload.stop()
    nemesis.end()
    rounds = demand_rounds(world, ROUNDS)
    world.run_until(everybody_sees_everybody, within=HEAL_WITHIN_S)
    world.run_for(2.0)
    world.run_until(converged, within=HEAL_WITHIN_S)
    workload.losses.take_back()
    world.run_until(quiet, within=20.0)
    delivered = workload.check_end()
    world.found(f"{workload.summary()}; agreed after {rounds:.1f} rounds; {delivered.latencies()}")
