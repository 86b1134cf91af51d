"""Lists the blobs of all members. Each member streams its headers, and the highest-ranking copy of each id is used."""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator
from contextlib import suppress

from gossamer.mesh.base.errors import MeshError, NoHandler
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.blobs.log import supersedes
from gossamer.mesh.extensions.blobs.wire import Header, decode_headers, encode
from gossamer.transport.identity import NodeId

LIST_S = 5.0  # how long a member may take to list what it keeps
LIST_BYTES = 64 << 10  # size of headers in one page


async def pages(headers: AsyncIterable[Header]) -> AsyncIterator[bytes]:
    """Yield this node's blob headers in pages."""
    page: list[Header] = []
    size = 0
    async for header in headers:
        page.append(header)
        size += len(encode(header))
        if size > LIST_BYTES:
            yield encode(page)
            page = []
            size = 0
    yield encode(page)


async def list_all(context: Context, request: str, kind: str) -> tuple[list[Header], list[NodeId]]:
    """The headers of all members, by id, and the members that did not answer."""
    found: dict[str, Header] = {}
    silent: list[NodeId] = []

    async def ask(member: NodeId) -> None:
        try:
            with suppress(NoHandler):  # it has never stored any
                async with asyncio.timeout(LIST_S):
                    async for page in context.stream(member, request, kind):
                        for header in decode_headers(page):
                            if header.id not in found or supersedes(header, found[header.id]):
                                found[header.id] = header
        except MeshError, TimeoutError:
            silent.append(member)

    members = [peer.id for peer in context.peers.values() if peer.state != "left" and context.rights.may_write(peer.id)]
    await asyncio.gather(*map(ask, members))
    return [found[id] for id in sorted(found)], silent
