"""A simulated SIGINT ends only its program, and the test keeps its own handler."""

import signal
import time
from contextlib import suppress

from gossamer.sim import World


def server():
    with suppress(KeyboardInterrupt):
        time.sleep(100)


for handler in (signal.default_int_handler, lambda *_: None):
    signal.signal(signal.SIGINT, handler)
    with World() as world:
        web = world.host("web", server)
        web.stop()
        world.run_for(1)
        assert web.exit_code == 0
        assert signal.getsignal(signal.SIGINT) is handler
