"""Ctrl-C arrives too late to cancel the start. The block is not entered, so the node has to stop."""

import os
import signal
import tempfile
import time

from gossamer import Node


class Interrupted(Node):
    async def start(self):
        await super().start()
        os.kill(os.getpid(), signal.SIGINT)
        time.sleep(1)  # like the import of a module


signal.signal(signal.SIGINT, signal.default_int_handler)
with tempfile.TemporaryDirectory() as folder:
    options = {"data": folder, "listen": "127.0.0.1:0", "discovery": False}
    try:
        with Interrupted(**options):
            raise AssertionError("the block was entered")
    except KeyboardInterrupt:
        pass
    with Node(**options):
        pass
