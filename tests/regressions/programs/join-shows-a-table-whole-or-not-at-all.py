"""A new member reads a table while it arrives over a slow link, and after a crash in the middle of that. It never sees
a part of the table. A space without tables that is larger than the member's `snapshot_bytes_max` stays away."""

from dataclasses import dataclass
from random import Random

from gossamer import NodeConfig, StateConfig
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
    world.bandwidth(200_000)
    (branch,) = world.spawn(names=["branch"])
    counts = set()
    for second in range(30):
        world.run_for(1)
        counts.add(len(branch.node.table("articles", Article)))
        if second == 5:
            branch.crash()
            branch.restart()
    assert counts == {0, COUNT}, counts

with World(seed=1) as world:
    (office,) = world.spawn(names=["office"])
    for number in range(12):
        office.node.register(f"key-{number}").set(bytes(200_000))
    world.run_for(10)
    (kiosk,) = world.spawn(names=["kiosk"], config=NodeConfig(state=StateConfig(snapshot_bytes_max=500_000)))
    world.run_for(10)
    assert not kiosk.node.space().value
