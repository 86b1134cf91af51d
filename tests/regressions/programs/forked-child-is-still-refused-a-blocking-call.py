"""In a forked child, a blocking call raises at once, and the parent's node continues."""

import os
import signal
import warnings

from gossamer import Misuse, Node

warnings.simplefilter("ignore", DeprecationWarning)
with Node(listen="127.0.0.1:0", discovery=False) as node:
    visits = node.counter("visits")
    if (child := os.fork()) == 0:
        signal.alarm(60)
        try:
            visits.increment()
        except Misuse:
            os._exit(0)
        os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
    visits.increment()
    assert visits.value == 1
