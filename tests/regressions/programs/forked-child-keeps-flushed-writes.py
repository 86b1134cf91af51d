"""A Node forks and stops. Another process writes, flushes and is killed. The child then opens the folder.

No flushed write may be lost.
"""

import os
import subprocess
import sys

from gossamer import Node


def write(node, name):
    for i in range(10):
        node.map("m")[f"{name}{i}"] = i
        node.space().flush()


if sys.argv[1:]:
    write(Node(data="d", discovery=False).__enter__(), "other")
    os.kill(os.getpid(), 9)
r, w = os.pipe()
with Node(data="d", discovery=False) as node:
    write(node, "parent")
    if not (child := os.fork()):
        os.read(r, 1)
        with Node(data="d", discovery=False) as mine:
            count = len(mine.map("m"))
        print(f"the child has {count} of 20 flushed keys", flush=True)
        os._exit(count != 20)
subprocess.run([sys.executable, __file__, "other"])
os.write(w, b"x")
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
