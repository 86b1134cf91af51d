"""A simulated program that calls ``os.execv`` must not replace the process of the test."""

import os
import sys

from gossamer.sim import NodeFailed, World

try:
    with World() as world:
        world.host("app", lambda: os.execv(sys.executable, [sys.executable, "-c", "exit(1)"]))
except NodeFailed as error:
    sys.exit("NotSimulated" not in str(error))
sys.exit("the call was ignored")
