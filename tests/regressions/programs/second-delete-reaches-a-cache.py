"""A tablet has missed the delete of a photo. Deleting it again while the tablet is online must clear its cache."""

from contextlib import suppress

from gossamer import KeepersUnreachable
from gossamer.sim import World

with World(seed=1) as world:
    (office,) = world.spawn(names=["office"])
    (tablet,) = world.spawn(names=["tablet"], keeper=False)
    world.run_for(10)
    ref = world.run_in(tablet, tablet.node.blobs.put(b"a photo"))
    tablet.stop()
    assert world.run_in(office, office.node.blobs.delete(ref))
    tablet.restart()
    world.run_for(10)
    assert not world.run_in(office, office.node.blobs.delete(ref))
    office.crash()
    photo = None
    with suppress(KeepersUnreachable):
        photo = world.run_in(tablet, tablet.node.blobs.get(ref))
assert photo is None
