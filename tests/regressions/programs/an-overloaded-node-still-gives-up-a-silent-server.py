"""A node whose event loop is slow still gives up a connection that is accepted and never answered, and dials again."""

import asyncio
import time
from dataclasses import replace

from gossamer import Node, NodeConfig

TURN_S = 0.01
CONFIG = NodeConfig(dialer=replace(NodeConfig().dialer, dial_timeout_s=0.2))


def overload():
    time.sleep(TURN_S)
    asyncio.get_running_loop().call_soon(overload)


async def main():
    accepted = asyncio.Queue()
    server = await asyncio.start_server(lambda reader, writer: accepted.put_nowait(writer), "127.0.0.1", 0)
    address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    overload()
    async with Node(listen="127.0.0.1:0", discovery=False, bootstrap=[address], config=CONFIG), asyncio.timeout(60):
        connections = [await accepted.get(), await accepted.get()]
    for connection in connections:
        connection.close()
    server.close()


asyncio.run(main())
