"""A simulated loop raises OSError for the descriptor of a closed socket, as a real loop does on Linux."""

import asyncio
import socket
import sys

from gossamer.sim import World


async def watch() -> Exception | None:
    with socket.socket() as sock:
        descriptor = sock.fileno()
    try:
        asyncio.get_running_loop().add_writer(descriptor, print)
    except (OSError, ValueError) as error:
        return error
    return None


with World(seed=1) as world:
    error = world.run_in(world.host("app"), watch())
is_wrong = not isinstance(error, OSError)
print("wrong:" if is_wrong else "right:", repr(error))
sys.exit(is_wrong)
