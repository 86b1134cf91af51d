"""A failed copy has left state.db without any bytes. The node must not continue on no data without a word."""

import logging
import os
import sys

from gossamer import Node

warnings = []
handler = logging.Handler(logging.WARNING)
handler.emit = lambda record: warnings.append(record.getMessage())
logging.getLogger().addHandler(handler)

with Node("shop", data="shop", listen="127.0.0.1:0", discovery=False) as node:
    node.counter("sales").increment()
os.truncate("shop/state.db", 0)
with Node("shop", data="shop", listen="127.0.0.1:0", discovery=False):
    pass
if not any("damaged" in text for text in warnings):
    sys.exit("the node started empty, and gave no warning")
