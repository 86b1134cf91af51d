"""What the workloads have in common."""

import asyncio
import contextlib
import random

from gossamer.sim import Nemesis, draw_plan


def under_faults(world, classes=None):
    """The default search, as the course shows it."""
    nemesis = Nemesis(world, draw_plan(world, 10, classes))
    nemesis.run(10)
    nemesis.end()


async def http_server():
    async def serve(reader, writer):
        with contextlib.suppress(OSError, EOFError), contextlib.closing(writer):
            while True:
                await reader.readuntil(b"\r\n\r\n")
                await asyncio.sleep(random.uniform(0.05, 0.3))
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
                await writer.drain()

    await (await asyncio.start_server(serve, "0.0.0.0", 80)).serve_forever()
