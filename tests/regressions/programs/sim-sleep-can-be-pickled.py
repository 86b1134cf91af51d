"""`time.sleep` can be pickled in a world, as a job for a pool or a queue."""

import pickle
import time

from gossamer.sim import World


def program():
    return pickle.loads(pickle.dumps(time.sleep)) is time.sleep


results = []
with World(seed=1) as world:
    world.host("app", lambda: results.append(program()))
    world.run_until(lambda: results, within=30)
assert results == [True], results
