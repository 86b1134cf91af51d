"""A node has finished a join that a crash had interrupted. It is ready when it later starts without its mesh."""

from dataclasses import dataclass
from random import Random

from gossamer.sim import World


@dataclass
class Article:
    picture: bytes


rng = Random(1)
with World(seed=1) as world:
    (office,) = world.spawn(names=["office"])
    office.node.table("articles", Article).update({f"a{n}": Article(rng.randbytes(1700)) for n in range(1100)})
    world.run_for(10)
    world.bandwidth(100_000)
    (branch,) = world.spawn(names=["branch"])
    world.run_for(6)
    branch.crash()
    branch.restart()
    world.run_in(branch, branch.node.space().ready(60))
    world.run_for(2)
    office.crash()
    branch.crash()
    branch.restart()
    world.run_in(branch, branch.node.space().ready())
    assert len(branch.node.table("articles", Article)) == 1100
