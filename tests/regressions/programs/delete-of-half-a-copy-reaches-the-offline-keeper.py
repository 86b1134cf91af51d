"""The office has received only half of a video. That is enough to delete it while the shop is offline."""

from random import Random

from gossamer.sim import World


async def count_blobs(node) -> int:
    return len([ref async for ref in node.blobs])


with World(seed=1) as world:
    shop, office = world.spawn(names=["shop", "office"])
    world.run_for(5)
    world.bandwidth(500_000)
    putting = world.start_in(shop, shop.node.blobs.put(Random(1).randbytes(1_000_000)))
    world.run_for(1)
    office.crash()
    world.run_until(putting.done, within=120)
    ref = putting.result()
    assert ref.copies == 1
    shop.crash()
    office.restart()
    assert world.run_in(office, office.node.blobs.delete(ref))
    shop.restart()
    world.run_for(20)
    assert world.run_in(shop, count_blobs(shop.node)) == 0
