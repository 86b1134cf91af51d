"""A burst for a handler that blocks briefly does not hold the event loop until its end."""

import asyncio
import time

from gossamer import Node


async def main() -> None:
    handled = asyncio.Queue()
    async with Node("app", open=True, listen="127.0.0.1:0", discovery=False) as node:

        @node.on_message
        def store(message) -> None:
            time.sleep(0.05)
            handled.put_nowait(message.body)

        await asyncio.gather(*(node.send("app", number) for number in range(6)))
        await handled.get()
        assert handled.qsize() < 3


asyncio.run(main())
