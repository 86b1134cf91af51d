"""A member subscribes while it is cut off. To the publisher it looks like one that is switched off, and
has never subscribed. A first `publish_many` must wait for it all the same."""

from gossamer.sim import World

received = []


async def read(node) -> None:
    async with node.subscribe("scans") as scans:
        async for scan in scans:
            received.append(len(scan.body))


with World(seed=1) as world:
    scanner, archive = world.spawn(2)
    world.run_for(3)
    with world.partition([scanner], [archive]):
        world.start_in(archive, read(archive.node))
        world.run_for(8)
        world.start_in(scanner, scanner.node.publish_many("scans", [bytes(100_000)] * 120))
        world.run_for(20)
    world.run_until(lambda: len(received) == 120, within=60)
