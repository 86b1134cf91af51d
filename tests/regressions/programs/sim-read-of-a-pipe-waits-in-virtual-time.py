"""A read of a pipe lets the thread run that writes to it."""

import faulthandler
import os
import threading

from gossamer.sim import World


def program():
    faulthandler.dump_traceback_later(20, exit=True)  # 0.7 waits for ever
    readable, writable = os.pipe()
    threading.Timer(1, os.write, [writable, b"x"]).start()
    return os.read(readable, 1)


results = []
with World(seed=1) as world:
    world.host("app", lambda: results.append(program()))
    world.run_until(lambda: results, within=30)
assert results == [b"x"], results
