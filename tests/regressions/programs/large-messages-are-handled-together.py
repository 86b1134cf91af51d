"""Handlers wait for each other to form a batch of large bodies, which hardly grow when decoded."""

import asyncio

from gossamer.sim import World

IMAGE = bytes(range(256)) * 800
batch = []

with World(seed=1) as world:
    camera, store = world.spawn(2)
    store.node.on_message(lambda message: batch.append(message.body["frame"]) or asyncio.sleep(50))
    world.run_for(3)
    for frame in range(150):
        world.run(camera.node.send(store.name, {"frame": frame, "image": IMAGE}))
    world.run_for(10)
    assert len(batch) == 150
