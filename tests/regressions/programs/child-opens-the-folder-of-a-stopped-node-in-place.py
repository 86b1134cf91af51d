"""A program stops its node, and then forks a child that opens the folder. The database is not copied for that."""

import os
import sys

from gossamer import Node

with Node(data="data", discovery=False, listen="127.0.0.1:0") as node:
    node.counter("runs").increment()
inode = os.stat("data/state.db").st_ino
child = os.fork()
if not child:
    with Node(data="data", discovery=False, listen="127.0.0.1:0") as node:
        runs = node.counter("runs").value
    os._exit(runs != 1 or os.stat("data/state.db").st_ino != inode)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
