"""A node has lost the blocks of a table, and a healthy member is online. After `ready()` it has all records."""

from dataclasses import dataclass
from random import Random

from gossamer.sim import World


@dataclass
class Article:
    picture: bytes


rng = Random(1)
with World(seed=1) as world:
    office, branch = world.spawn(names=["office", "branch"])
    office.node.table("articles", Article).update({f"a{n}": Article(rng.randbytes(1700)) for n in range(1100)})
    world.run_for(30)
    branch.crash()
    assert branch.machine.disk.rot(10**6, lambda table, key: table != "blocks")
    world.bandwidth(200_000)
    branch.restart()
    world.run_in(branch, branch.node.space().ready())
    assert len(branch.node.table("articles", Article)) == 1100
