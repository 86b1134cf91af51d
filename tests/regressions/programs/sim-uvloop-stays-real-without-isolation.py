"""A function of uvloop that was imported by name gives a real loop to the test, and in a world without isolation."""

import asyncio

from uvloop import Loop, new_event_loop, run

from gossamer.sim import World

loops = []
with World(seed=0) as world:
    world.host("app", lambda: loops.append(new_event_loop()))
    world.run_for(1)
with World(seed=0) as world:
    world.host("app")
    world.run_for(1)
    loops.append(new_event_loop())
assert [type(loop) for loop in loops] == [Loop, Loop], loops
for loop in loops:
    loop.close()
assert run(asyncio.sleep(0, "done")) == "done"
