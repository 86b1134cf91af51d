"""Equal durable messages from 30 runs of a sender are not taken for duplicates of each other."""

from gossamer.sim import World

RUNS = 30
handled = []


async def send(node, to):
    await node.send(to, "tick", durable=True)


with World(seed=1) as world:
    sender, receiver = world.spawn(2)
    world.run_for(2)
    receiver.node.on_message(lambda message: handled.append(message.body))
    for _ in range(RUNS):
        world.run_in(sender, send(sender.node, receiver.node.id))
        sender.stop()
        sender.restart()
    world.run_for(120)

assert handled == ["tick"] * RUNS, handled
