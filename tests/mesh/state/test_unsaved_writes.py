"""Anti-entropy serves only those of a node's own writes that are on its disk."""

from gossamer.sim import World


def test_a_repair_omits_own_writes_that_are_not_on_disk() -> None:
    with World(seed=1) as world:
        writer, peer = world.spawn(2)
        world.run_for(5.0)
        with world.partition([writer], [peer]):
            world.run_for(10.0)
            writer.node.counter("n").increment()
            world.run(writer.node.space().flush())
            writer.slow_disk(1e6)  # the delay is random, with this mean
            writer.node.counter("n").increment()
            world.run_for(0.5)
        world.run_for(30.0)
        assert peer.node.counter("n").value == 1
