"""One thread waits in a call of the node, and another waits for that thread. Neither makes a call after
Ctrl-C. The program must end."""

import subprocess
import sys

APP = """
import os, signal, threading, time
from contextlib import ExitStack
from gossamer import Node

signal.signal(signal.SIGINT, signal.default_int_handler)
node = ExitStack().enter_context(Node("desk", listen="127.0.0.1:0", discovery=False))
waiter = threading.Thread(target=node.submit("report").result)
waiter.start()
threading.Thread(target=waiter.join).start()
time.sleep(1)
os.kill(os.getpid(), signal.SIGINT)
time.sleep(60)
"""
said = subprocess.run([sys.executable, "-c", APP], capture_output=True, text=True, timeout=40).stderr
assert "KeyboardInterrupt" in said, said
