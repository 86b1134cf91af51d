"""Ctrl-C arrives while the end of the block waits for the node's busy thread. The node still frees its directory."""

import os
import signal
import tempfile
import threading
import time
from contextlib import suppress

from gossamer import Node

signal.signal(signal.SIGINT, signal.default_int_handler)
is_busy = threading.Event()


def work(node):
    is_busy.set()
    time.sleep(1)
    os.kill(os.getpid(), signal.SIGINT)
    time.sleep(1)


def run_work():
    with suppress(Exception):  # the node may stop before it answers
        node.run(work)


with tempfile.TemporaryDirectory() as folder:
    options = {"data": folder, "listen": "127.0.0.1:0", "discovery": False}
    with suppress(KeyboardInterrupt), Node(**options) as node:
        node.counter("n").increment()
        node.space().flush()
        threading.Thread(target=run_work).start()
        is_busy.wait()
    with Node(**options) as node:
        assert node.counter("n").value == 1
