"""Built-in functions that a world leaves alone, and bound built-in methods, are pickled as before."""

import pickle

from gossamer.sim import World


def program():
    return [pickle.loads(pickle.dumps(function))("ab") for function in (len, "-".join)]


results = []
with World(seed=1) as world:
    world.host("app", lambda: results.append(program()))
    world.run_until(lambda: results, within=30)
assert results == [[2, "a-b"]], results
