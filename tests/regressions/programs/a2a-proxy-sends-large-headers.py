"""A sign-on proxy adds more tokens than one read of a socket returns. It names a path, or the whole URL."""

import asyncio
from contextlib import closing
from http.client import HTTPConnection

from gossamer import Node
from gossamer.a2a import A2AGateway

CARD = "/.well-known/agent-card.json"


def get_status(address: str, target: str) -> int:
    with closing(HTTPConnection(address, timeout=60)) as connection:
        connection.request("GET", target, headers={"Cookie": "groups=" + "x" * 300_000})
        return connection.getresponse().status


async def main() -> None:
    async with Node(listen="127.0.0.1:0", discovery=False) as node, A2AGateway(node) as gateway:
        for target in (CARD, gateway.url + CARD):
            assert await asyncio.to_thread(get_status, gateway.address, target) == 200, target


asyncio.run(main())
