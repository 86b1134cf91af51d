"""Two nodes restart during their first join, while the source is away. `ready()` raises, alone or together."""

import sys
from dataclasses import dataclass
from random import Random

from gossamer import SpaceNotReady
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
    branches = world.spawn(names=["north", "south"])
    world.run_for(6)
    office.crash()
    for branch in branches:
        branch.crash()
    for branch in branches:
        branch.restart()
        try:
            world.run_in(branch, branch.node.space().ready())
        except SpaceNotReady:
            pass
        else:
            sys.exit(f"{branch.name} is ready with {len(branch.node.table('articles', Article))} records")
    office.restart()
    for branch in branches:
        world.run_in(branch, branch.node.space().ready(timeout=120), within=121)
        assert len(branch.node.table("articles", Article)) == 1100
