"""Real nodes in this process, the first of which has a page."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp

from gossamer import Agent, Node
from gossamer.mesh.control.server.socket_server import ControlServer
from gossamer.mesh.extensions.observe.cli.page import WebOptions, open_page
from gossamer.mesh.extensions.observe.web.own_token import OwnToken
from tests.lan.lan import NEVER_S
from tests.mesh.extensions.observe.web.browser import Tab


def bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


@dataclass
class Served:
    nodes: list[Node]
    control: ControlServer
    url: str
    http: aiohttp.ClientSession  # it sends ``token``
    token: str = ""  # the node's own, unless the page has other callers

    async def open(self, tab: Tab, view: str = "") -> None:
        """Follow the link that a terminal would get, and go to ``view``."""
        await tab.follow(self.url, self.token)
        if view:
            await tab.open(f"{self.url}#/{view}")

    async def post(self, name: str, fields: Any = None, **options: Any) -> tuple[int, Any]:
        """The status and the JSON of the answer to a request of the page."""
        async with self.http.post(f"{self.url}api/{name}", json=fields or {}, **options) as response:
            return response.status, await response.json()

    async def get(self, path: str, **options: Any) -> tuple[int, str]:
        async with self.http.get(self.url + path, **options) as response:
            return response.status, await response.text()


@asynccontextmanager
async def served(
    folder: Path,
    agents: Iterable[Agent] = (),
    names: Iterable[str] = ("ann",),
    archive: bool = False,
    has_disk: bool = False,
    **options: Any,
) -> AsyncIterator[Served]:
    """The last node has the ``agents``. ``options`` are those of ``WebOptions``."""
    async with AsyncExitStack() as opened:
        nodes: list[Node] = []
        for name in names:
            others = nodes[0].addresses if nodes else ()
            data = folder / f"node-{len(nodes)}" if has_disk else None
            node = Node(name, data=data, listen="127.0.0.1:0", discovery=False, bootstrap=others, archive=archive)
            await node.start()
            opened.push_async_callback(node.stop, 0)
            nodes.append(node)
        for each in agents:
            nodes[-1].add(each)
        await asyncio.gather(*(each.wait_for_members(len(nodes), NEVER_S) for each in nodes))
        control = ControlServer(nodes[0], folder, leave=lambda: None, version="0")
        await control.start()
        opened.push_async_callback(control.stop)
        page = await opened.enter_async_context(open_page(WebOptions(address="127.0.0.1:0", **options), lambda: folder))
        assert page is not None
        page.unlock_with(lambda: OwnToken.kept_in(folder))
        token = page.token.token if page.token else ""
        http = await opened.enter_async_context(aiohttp.ClientSession(headers=bearer(token) if token else {}))
        yield Served(nodes, control, page.url, http, token)
