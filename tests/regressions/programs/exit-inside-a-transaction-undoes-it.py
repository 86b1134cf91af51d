"""`sys.exit()` in a blocking transaction is raised in the caller, and undoes its writes."""

import sys

from gossamer import Node

codes = []
with Node(listen="127.0.0.1:0", discovery=False) as node:
    try:
        with node.space().transaction():
            node.counter("n").increment()
            sys.exit(3)
    except SystemExit as error:
        codes.append(error.code)
    assert node.counter("n").value == 0
assert codes == [3], codes
