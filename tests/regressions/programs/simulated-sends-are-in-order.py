"""A test sends ten messages between two spawned nodes, without any fault. The handler is a plain function.
It must see them in order, as the manual promises and as real nodes do."""

import sys

from gossamer.sim import World

handled = []


async def count(node, to) -> None:
    for number in range(10):
        await node.send(to, number)


with World(seed=1) as world:
    sender, receiver = world.spawn(2)
    receiver.node.on_message(lambda message: handled.append(message.body))
    world.run_for(3)
    world.run(count(sender.node, receiver.node.id))
    world.run_for(2)
is_wrong = handled != list(range(10))
print("wrong:" if is_wrong else "right:", f"the handler saw {handled}")
sys.exit(is_wrong)
