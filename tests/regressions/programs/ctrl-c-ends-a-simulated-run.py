"""The real Ctrl-C reaches the test, although it arrives in a simulated server that catches it."""

import ctypes
import signal
import sys
from contextlib import suppress

from gossamer.sim import World

signal.signal(signal.SIGINT, signal.default_int_handler)
send_real_signal = ctypes.CDLL("ucrtbase" if sys.platform == "win32" else None)["raise"]


def server():
    with suppress(KeyboardInterrupt):
        send_real_signal(signal.SIGINT)


with suppress(KeyboardInterrupt), World() as world:
    world.host("web", server)
    world.run_for(10)
    sys.exit("the run has continued")
