"""A read returns a value that was overwritten, so `assert linearizable(history)` must fail."""

import sys

from gossamer.sim import Operation, linearizable

history = [Operation(0, ("write", 1), None, 1), Operation(2, ("write", 2), None, 3), Operation(4, ("read",), 1, 5)]
try:
    assert linearizable(history)
except AssertionError:
    sys.exit(0)
sys.exit(f"`assert linearizable(history)` passes although the answer is {linearizable(history)}")
