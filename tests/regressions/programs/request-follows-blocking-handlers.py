"""Plain handlers run in order on the event loop, and a later request sees their effects."""

import asyncio
import time

from gossamer import Node


async def main() -> None:
    handled = []
    async with Node("app", open=True, listen="127.0.0.1:0", discovery=False) as node:
        node.on("list")(lambda request: handled)

        @node.on_message
        def store(message) -> None:
            asyncio.get_running_loop()
            time.sleep(0.01)
            handled.append(message.body)

        for number in range(20):
            await node.send("app", number)
        assert await node.request("app", "list", timeout=60) == [*range(20)]


asyncio.run(main())
