"""Tests that honest members detect and repair the divergence that dishonest writers cause."""

from __future__ import annotations

from contextlib import ExitStack
from random import Random

from gossamer.crdt import Counter
from gossamer.mesh.protocol.facts import StateDiverged, StateRepaired
from gossamer.sim.chaos.byzantine import corrupt
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests.sim.scenarios.retired import hear
from tests.sim.scenarios.rights import agree, invited


@scenario(seeds=range(200))
def dishonest_writers(world: World) -> None:
    """Two writers purge tombstones without agreement during a partition, and may forge snapshots. The honest nodes
    converge, also after a restart and with a newcomer. They keep their other writes."""
    rng = world.seed.stream("dishonest writers")
    *honest, one, other = invited(world, a="admin", b="writer", reader="reader", one="writer", other="writer")
    a, b, _ = honest
    world.run_until(everybody_sees_everybody)
    diverged = [hear(node, StateDiverged) for node in honest]
    repaired = [hear(node, StateRepaired) for node in honest]
    tokens: set[str] = set()
    _write(world, rng, (a, b), tokens)
    with ExitStack() as faults:
        faults.enter_context(corrupt(world, one, "purge"))
        faults.enter_context(corrupt(world, other, "purge"))
        with world.partition([a, one], [b, other]):
            _write(world, rng, (a, b), tokens)
        if rng.random() < 0.5:
            faults.enter_context(corrupt(world, one, "rewrite"))
        world.run_for(1.5)
    if rng.random() < 0.5:
        for node in (one, other):
            world.revoke(node.name, at=a)
    agree(world, honest)
    world.sometimes(any(repaired), "a replica was repaired")
    assert all(reports for reports, repairs in zip(diverged, repaired, strict=True) if repairs)

    victim = rng.choice(honest)
    victim.crash()
    victim.restart()
    honest += invited(world, late="reader")
    _write(world, rng, (a, b), tokens)
    agree(world, honest)
    for node in honest:
        assert node.node.space().value == a.node.space().value
        assert set(node.node.set("tokens")) == tokens


def _write(world: World, rng: Random, writers: tuple[SimNode, ...], tokens: set[str]) -> None:
    for _ in range(6):
        for node in writers:
            space = node.node.space()
            token = str(len(tokens))
            space.set("tokens").add(token)
            tokens.add(token)
            text = space.text("text")
            objects = space.list("objects")
            text.insert(rng.randint(0, len(text)), "".join(rng.sample("abcdefghij", 3)))
            del text[rng.randrange(len(text))]
            objects.insert(rng.randint(0, len(objects)), Counter)
            objects.counter(rng.randrange(len(objects))).increment()
            objects.move(rng.randrange(len(objects)), rng.randrange(len(objects)))
            if rng.random() < 0.3:
                del objects[rng.randrange(len(objects))]
            if rng.random() < 0.3:
                space.delete("n")
            space.counter("n").increment(rng.randrange(1, 100))
        world.run_for(0.2)
