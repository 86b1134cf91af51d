"""A script ends while its receiver needs 20 s more to read its messages."""

from random import Random

from gossamer.sim import World

handled = []


async def script(node, to) -> None:
    for number in range(40):
        await node.send(to, Random(number).randbytes(50_000))
    await node.stop()


with World(seed=1) as world:
    sender, receiver = world.spawn(2)
    receiver.node.on_message(lambda message: handled.append(message))
    world.run_for(3)
    world.bandwidth(100_000)
    world.run_in(sender, script(sender.node, receiver.name))
    assert len(handled) == 40
