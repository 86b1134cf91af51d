"""A health check sends no Host, and a device ends the body of its POST with a line break. Both get the agent card."""

import asyncio
import logging
import re
import sys

from gossamer import Node
from gossamer.a2a import A2AGateway, Caller

logging.disable(logging.CRITICAL)
TOKENS = {"a-token-for-tests-0123456789": Caller("ada")}
CARD = b"GET /.well-known/agent-card.json HTTP/1.1\r\n"
POST = (
    b"POST /nothing HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer a-token-for-tests-0123456789\r\n"
    b"Content-Length: 2\r\n\r\n{}\r\n"
)


async def last_status(address: str, *requests: bytes) -> str:
    reader, writer = await asyncio.open_connection(*address.rsplit(":", 1))
    try:
        for request in requests:
            writer.write(request)
            head = await reader.readuntil(b"\r\n\r\n")
            if length := re.search(rb"content-length: (\d+)", head, re.I):
                await reader.readexactly(int(length[1]))
        return head.split()[1].decode()
    except asyncio.IncompleteReadError, ConnectionError:
        return "a closed connection"
    finally:
        writer.close()


async def main() -> dict[str, str]:
    async with Node(listen="127.0.0.1:0", discovery=False) as node, A2AGateway(node, tokens=TOKENS) as gateway:
        return {
            "without Host": await last_status(gateway.address, CARD + b"\r\n"),
            "after an empty line": await last_status(gateway.address, POST, CARD + b"Host: localhost\r\n\r\n"),
        }


found = asyncio.run(main())
if {*found.values()} != {"200"}:
    sys.exit(f"the gateway answers {found}")
