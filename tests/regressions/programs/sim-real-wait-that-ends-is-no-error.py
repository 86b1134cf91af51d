"""A main thread may wait for something real for a while, as for a slow C driver."""

import os
import threading

from gossamer.sim import World

readable, writable = os.pipe()  # the test's, and so real
threading.Timer(17, os.write, [writable, b"x"]).start()
results = []
with World(seed=1) as world:
    world.host("app", lambda: results.append(os.read(readable, 1)))
    world.run_for(1)
assert results == [b"x"], results
