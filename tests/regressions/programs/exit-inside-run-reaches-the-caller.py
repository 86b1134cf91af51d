"""`sys.exit()` in a function that `node.run` calls is raised in the caller, and the node continues."""

import faulthandler
import sys

from gossamer import Node

faulthandler.dump_traceback_later(20, exit=True)  # 0.7 waits for ever
codes = []
with Node(listen="127.0.0.1:0", discovery=False) as node:
    try:
        node.run(lambda node: sys.exit(3))
    except SystemExit as error:
        codes.append(error.code)
    node.counter("n").increment()
    assert node.counter("n").value == 1
assert codes == [3], codes
