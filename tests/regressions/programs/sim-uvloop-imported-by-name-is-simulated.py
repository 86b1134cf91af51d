"""A function of uvloop gives the simulated loop, also if its name was imported before the world."""

import asyncio

from uvloop import new_event_loop

from gossamer.sim import World

with World(seed=0) as world:
    app = world.host("app", lambda: new_event_loop().run_until_complete(asyncio.sleep(60)))
    world.run_until(lambda: app.exit_code == 0, within=61)
