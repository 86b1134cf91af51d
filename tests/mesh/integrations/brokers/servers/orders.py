"""An agent for ``gossamer run``. Each run of its task adds the order and the task's id to the file ``$LEDGER``."""

from __future__ import annotations

import os

from gossamer import Agent, TaskContext

agent = Agent("orders")
ledger = os.open(os.environ["LEDGER"], os.O_WRONLY | os.O_APPEND)


@agent.task("order")
async def order(number: int, ctx: TaskContext) -> None:
    os.write(ledger, f"{number} {ctx.id}\n".encode())
