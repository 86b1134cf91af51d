"""A simulated loop raises ValueError for a closed socket object, as a real loop does."""

import asyncio
import socket
import sys

from gossamer.sim import World


async def watch() -> Exception | None:
    with socket.socket() as sock:
        pass
    try:
        asyncio.get_running_loop().add_writer(sock, print)
    except (OSError, ValueError) as error:
        return error
    return None


with World(seed=1) as world:
    error = world.run_in(world.host("app"), watch())
is_wrong = not isinstance(error, ValueError)
print("wrong:" if is_wrong else "right:", repr(error))
sys.exit(is_wrong)
