"""Ctrl-C while a blocking call checks the node's thread does not make the node look forked, and lose its writes."""

import sys
import tempfile
from contextlib import suppress

from gossamer import Node


def interrupt(frame, event, called):
    if event == "c_call" and frame.f_globals["__name__"] == "threading" and called.__name__ == "acquire":
        raise KeyboardInterrupt


with tempfile.TemporaryDirectory() as data:
    with Node(data=data, listen="127.0.0.1:0", discovery=False) as node:
        visits = node.counter("visits")
        sys.setprofile(interrupt)
        with suppress(KeyboardInterrupt):
            print(visits.value)
        sys.setprofile(None)
        visits.increment()
    with Node(data=data, listen="127.0.0.1:0", discovery=False) as node:
        assert node.counter("visits").value == 1
