"""A health check writes its own request, with nothing but the host, in either version of HTTP."""

import asyncio

from gossamer import Node
from gossamer.a2a import A2AGateway

PROBE = b"GET /.well-known/agent-card.json HTTP/%b\r\nHost: localhost\r\n\r\n"


async def status_of(address: str, request: bytes) -> bytes:
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, port)
    writer.write(request)
    line = await reader.readline()
    writer.close()
    return line.split()[1]


async def main() -> None:
    async with Node(listen="127.0.0.1:0", discovery=False) as node, A2AGateway(node) as gateway:
        for version in (b"1.0", b"1.1"):
            assert await status_of(gateway.address, PROBE % version) == b"200", version


asyncio.run(main())
