"""Nodes whose event loop was slow gave up each connection before it could open, and never met."""

import asyncio
import time
from dataclasses import replace

from gossamer import Node, NodeConfig

TURN_S = 0.02  # of the loop; the time limits are scaled down to it, so that the program is short
CONFIG = NodeConfig(dialer=replace(NodeConfig().dialer, dial_timeout_s=TURN_S, handshake_timeout_s=TURN_S))
OPTIONS = {"listen": "127.0.0.1:0", "discovery": False, "config": CONFIG}


def overload():
    time.sleep(TURN_S)
    asyncio.get_running_loop().call_soon(overload)


async def main():
    async with Node("first", **OPTIONS) as first:
        overload()
        async with Node("second", bootstrap=first.addresses, **OPTIONS) as second:
            for _turn in range(200):
                if len(second.members()) == 2:
                    return
                await asyncio.sleep(0)
            raise AssertionError("the nodes did not meet")


asyncio.run(main())
