"""A new member fetches a table over a link that needs 19 s for it, and a router resets the connection every 10 s."""

from dataclasses import dataclass
from random import Random

from gossamer.sim import World


@dataclass
class Article:
    picture: bytes


COUNT = 1100
rng = Random(1)
with World(seed=1) as world:
    (office,) = world.spawn(names=["office"])
    office.node.table("articles", Article).update({f"a{n}": Article(rng.randbytes(1700)) for n in range(COUNT)})
    world.run_for(10)
    world.bandwidth(100_000)
    (branch,) = world.spawn(names=["branch"])
    for _ in range(4):
        world.run_for(10)
        world.reset_connections(office, branch)
    assert len(branch.node.table("articles", Article)) == COUNT
