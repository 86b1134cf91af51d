"""A script without a data directory sends 1,000 messages with `durable=True` to a healthy mailer, and ends in order.
They must be handled, or the script must get an error or a warning about them."""

import asyncio
import logging
import sys

from gossamer import MeshError, Node
from gossamer.sim import World

warnings = []
handler = logging.Handler(logging.WARNING)
handler.emit = lambda record: warnings.append(record.getMessage())
logging.getLogger("gossamer").addHandler(handler)
sent = []
handled = []
errors = []


async def mailer() -> None:
    async with Node("mailer", secret="a secret for this test", data="data") as node:

        @node.on_message
        async def mail(message) -> None:
            await asyncio.sleep(0.02)
            handled.append(message.body)

        await asyncio.sleep(1000)


async def script() -> None:
    try:
        async with Node(secret="a secret for this test") as node:
            for number in range(1000):
                await node.send("mailer", number, durable=True)
                sent.append(number)
    except (MeshError, ValueError) as error:
        errors.append(error)


with World(seed=1) as world:
    world.host("mailer", mailer)
    world.run_for(3)
    world.host("script", script)
    world.run_for(90)
is_told = errors or any("durable" in text or "messages" in text for text in warnings)
is_wrong = len(handled) < 1000 and not is_told
print(
    "wrong:" if is_wrong else "right:",
    f"{len(sent)} were accepted as durable, and {len(handled)} handled; errors: {errors}; warnings: {warnings}",
)
sys.exit(is_wrong)
