"""An agent for ``gossamer run``. It adds each order to the file ``$LEDGER``, and a fatal one ends its process."""

from __future__ import annotations

import os

from gossamer import Agent

agent = Agent("orders")
ledger = os.open(os.environ["LEDGER"], os.O_WRONLY | os.O_APPEND)


@agent.capability("order")
async def order(n: int, is_fatal: bool = False) -> None:
    if is_fatal:
        os._exit(1)
    os.write(ledger, b"%d\n" % n)
