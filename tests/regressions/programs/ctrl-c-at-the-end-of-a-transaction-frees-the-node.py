"""Ctrl-C at the first step with which a blocking transaction ends does not leave it open for later calls."""

import faulthandler
import sys

from gossamer import Node


def interrupt(frame, event, called):
    if event == "call" and frame.f_back.f_code.co_name == "_exit_atomic":
        raise KeyboardInterrupt


faulthandler.dump_traceback_later(30, exit=True)
with Node(listen="127.0.0.1:0", discovery=False) as node:
    visits = node.counter("visits")
    try:
        with node.space().transaction():
            visits.increment()
            sys.setprofile(interrupt)
    except KeyboardInterrupt:
        node.space().flush()
        assert visits.value == 0
    else:
        sys.exit("the transaction was not interrupted")
