"""A tablet puts a photo while it is offline. The office's error must name it, instead of advising another put."""

from gossamer import UnknownBlob
from gossamer.sim import World

with World(seed=2) as world:
    (office,) = world.spawn(names=["office"])
    (tablet,) = world.spawn(names=["tablet"], keeper=False)
    world.run_for(10)
    text = ""
    with world.partition([office], [tablet]):
        world.run_for(60)
        ref = world.run_in(tablet, tablet.node.blobs.put(b"a photo"))
        try:
            world.run_in(office, office.node.blobs.get(ref))
        except UnknownBlob as error:
            text = str(error)
assert "tablet" in text, text
