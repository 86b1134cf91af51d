"""The office crashes at some moment of the shop's put, and later deletes the blob alone. True must mean deleted."""

from gossamer import KeepersUnreachable, UnknownBlob
from gossamer.sim import World

for crash_after_s in (0.05, 0.15, 0.25, 0.35, 0.45, 0.55):
    with World(seed=1) as world:
        shop, office = world.spawn(names=["shop", "office"])
        world.run_for(5)
        world.latency(0.001, least=0.1)
        putting = world.start_in(shop, shop.node.blobs.put(b"a photo"))
        world.run_for(crash_after_s)
        office.crash()
        world.run_until(putting.done, within=120)
        ref = putting.result()
        shop.crash()
        office.restart()
        try:
            is_deleted = world.run_in(office, office.node.blobs.delete(ref))
        except KeepersUnreachable:
            is_deleted = False
        shop.restart()
        world.run_for(20)
        try:
            data = world.run_in(shop, shop.node.blobs.get(ref))
        except UnknownBlob:
            data = None
        assert data == (None if is_deleted else b"a photo"), crash_after_s
