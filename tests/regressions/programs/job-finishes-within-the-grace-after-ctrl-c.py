"""On Ctrl-C a program tells its worker thread to finish the current job, which takes 8 s, and to store the result.

On 0.4 the result is stored, and the program ends. That is right, since the node's grace period is longer.
"""

import subprocess
import sys

from gossamer import Node

APP = """
import os, signal, threading, time
from contextlib import ExitStack
from gossamer import Node, NodeConfig

signal.signal(signal.SIGINT, signal.default_int_handler)
config = NodeConfig(grace_s=3600)
node = ExitStack().enter_context(Node("scanner", data="data", listen="127.0.0.1:0", discovery=False, config=config))
begun, stop = threading.Event(), threading.Event()

def work():
    while not stop.is_set():
        begun.set()
        time.sleep(8)
        node.counter("scans").increment()

threading.Thread(target=work).start()
try:
    begun.wait()
    os.kill(os.getpid(), signal.SIGINT)
    time.sleep(30)
finally:
    stop.set()
"""
said = subprocess.run([sys.executable, "-c", APP], capture_output=True, text=True).stderr
with Node("scanner", data="data", listen="127.0.0.1:0", discovery=False) as node:
    scans = node.counter("scans").value

if not scans:
    sys.exit(f"the finished job was not stored: {said.strip().splitlines()[-1]}")
