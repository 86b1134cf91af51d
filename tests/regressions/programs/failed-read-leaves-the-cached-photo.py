"""A tablet asks the office for a photo that only the closed shop has. It must show and keep its cached copy."""

from gossamer.sim import World

with World(seed=1) as world:
    shop, office = world.spawn(names=["shop", "office"])
    (tablet,) = world.spawn(names=["tablet"], keeper=False)
    world.run_for(10)
    office.stop()
    ref = world.run_in(tablet, tablet.node.blobs.put(b"a photo"))
    shop.stop()
    office.restart()
    world.run_for(10)
    assert world.run_in(tablet, tablet.node.blobs.get(ref)) == b"a photo"
    office.crash()
    assert world.run_in(tablet, tablet.node.blobs.get(ref)) == b"a photo"
