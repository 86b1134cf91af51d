"""A tablet misses a delete. Once it has asked the office, it shows the photo no more, although the shop is closed."""

from gossamer import KeepersUnreachable, UnknownBlob
from gossamer.sim import World

with World(seed=1) as world:
    shop, office = world.spawn(names=["shop", "office"])
    (tablet,) = world.spawn(names=["tablet"], keeper=False)
    world.run_for(10)
    ref = world.run_in(tablet, tablet.node.blobs.put(b"a photo"))

    def read() -> object:
        try:
            return world.run_in(tablet, tablet.node.blobs.get(ref))
        except (KeepersUnreachable, UnknownBlob) as error:
            return error

    tablet.stop()
    shop.stop()
    assert world.run_in(office, office.node.blobs.delete(ref))
    tablet.restart()
    world.run_for(10)
    assert isinstance(read(), UnknownBlob)
    office.crash()
    assert isinstance(read(), KeepersUnreachable)
