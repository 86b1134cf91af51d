"""A long cell writes to a node that has its own thread. All is stored, and nothing warns."""

import logging
import sys
import time

from gossamer import Node

warnings = []
handler = logging.Handler(logging.WARNING)
handler.emit = warnings.append
logging.getLogger("gossamer").addHandler(handler)
with Node(data="lab", discovery=False, listen="127.0.0.1:0") as node:
    for _ in range(2):
        node.counter("epochs").increment()
        time.sleep(3)
sys.exit(any("event loop" in warning.getMessage() for warning in warnings))
