"""A main thread that waits for something real fails the run after about a minute, with its line."""

import faulthandler
import os
import sys

from gossamer.sim import NodeFailed, World

faulthandler.dump_traceback_later(90, exit=True)  # 0.7 waits for ever
readable, writable = os.pipe()  # the test's, and so real
try:
    with World(seed=1) as world:
        world.host("app", lambda: os.read(readable, 1))
        world.run_for(1)
except NodeFailed as error:
    sys.exit(f"{os.path.basename(__file__)}:13" not in str(error))
sys.exit("the wait has ended by itself")
