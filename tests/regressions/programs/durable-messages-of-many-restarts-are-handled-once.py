"""Durable messages from 30 runs of a sender are handled once, although the sender misses their receipts."""

import asyncio

from gossamer.sim import World

RUNS = 30
handled = []


async def send(node, to, body):
    await node.send(to, body, durable=True)


async def handle(message):
    await asyncio.sleep(0.005)
    handled.append(message.body)


with World(seed=1) as world:
    sender, receiver = world.spawn(2)
    world.run_for(2)
    receiver.node.on_message(handle)
    world.latency(0.3)
    with world.partition([sender], [receiver]):
        for run in range(RUNS):
            world.run_in(sender, send(sender.node, receiver.node.id, run))
            sender.stop()
            sender.restart()
    world.run_until(lambda: len(handled) == RUNS, within=120)
    sender.kill()
    sender.restart()
    world.run_for(120)

assert handled == list(range(RUNS)), handled
