"""A gateway without tokens answers only requests for its own host, however they are written."""

import asyncio

from gossamer import Node
from gossamer.a2a import A2AGateway

CARD = b"GET /.well-known/agent-card.json HTTP/1.1\r\n"


async def status_of(address: str, request: bytes) -> int:
    reader, writer = await asyncio.open_connection(*address.rsplit(":", 1))
    writer.write(request + b"\r\n")
    line = await reader.readline()
    writer.close()
    return int(line.split()[1])


async def main() -> None:
    async with Node(listen="127.0.0.1:0", discovery=False) as node, A2AGateway(node) as gateway:
        assert await status_of(gateway.address, CARD + b"Host: localhost\r\n") == 200
        assert await status_of(gateway.address, CARD + b"Host: localhost\r\n" * 2) == 400
        for request in (CARD, CARD + b"Host: other.test\r\n", b"\r\n" + CARD + b"Host: other.test\r\n"):
            assert await status_of(gateway.address, request) in (400, 421), request


asyncio.run(main())
