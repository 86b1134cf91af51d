"""Tests the promise of ``flush`` under power cuts."""

from gossamer.sim.convergence import converged, everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World

ROUNDS = 5


@scenario(nodes=3, seeds=range(20))
def crash(world: World) -> None:
    """Under repeated power cuts, no flushed write is lost and none is counted twice."""
    world.run_until(everybody_sees_everybody, within=10.0)
    rng = world.seed.stream("story")
    writer = world.nodes[0]
    flushed = 0
    written = 0

    async def write() -> None:
        nonlocal flushed, written
        for _ in range(100):
            writer.node.counter("n").increment()
            written += 1
            promised = written
            await writer.node.space("main").flush()
            flushed = promised

    for _ in range(ROUNDS):
        world.start_in(writer, write())
        world.run_for(rng.random() * 0.2)
        writer.crash()
        world.run_for(rng.random() * 20.0)
        writer.restart()
        assert flushed <= writer.node.counter("n").value <= written
        written = writer.node.counter("n").value  # writes that were not flushed may be lost
    world.run_until(converged, within=30.0)
    assert {node.node.counter("n").value for node in world.nodes} == {written}
