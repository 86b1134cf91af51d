"""Starts the web server of the live page, for ``gossamer up --web``, ``gossamer web`` and ``gossamer demo --web``."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar, TextIO

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.cli.output.logs import json_streams
from gossamer.mesh.cli.output.printer import Output
from gossamer.mesh.cli.process.service import report_ready, report_stopping
from gossamer.mesh.cli.process.stopping import handle_signals
from gossamer.mesh.control.errors import NoNode, UnknownRequest
from gossamer.mesh.control.machine.connection import Client, connect, running
from gossamer.mesh.extensions.http.cli.options import ServerOptions, listening, read_access
from gossamer.mesh.extensions.observe.web.own_token import OwnToken
from gossamer.transport.system.console import reaches_only_terminal

if TYPE_CHECKING:
    from gossamer.mesh.extensions.http.access import Owner
    from gossamer.mesh.extensions.observe.web.api import Action


@dataclass(frozen=True, slots=True, kw_only=True)
class WebOptions(ServerOptions):
    """Where the page is served, and who may do what."""

    option: ClassVar[str] = "--web"
    subject: ClassVar[str] = "the page"

    write: bool = False


class Page:
    """A page that listens at ``url``. ``owner`` is None if its options name those who may open it."""

    def __init__(self, url: str, owner: Owner | None) -> None:
        self.url = url
        self._owner = owner
        self.token: OwnToken | None = None

    def unlock_with(self, get_token: Callable[[], OwnToken]) -> None:
        """Admit the holder of that token, unless the options name other callers."""
        if self._owner is not None:
            self.token = get_token()
            self._owner.accept(self.token.token)


def describe(url: str, token: OwnToken | None, stream: TextIO, reminder: str = "") -> list[str]:
    """Return the lines for ``stream`` that lead to a page. Only a terminal gets the token; a log gets its file."""
    if token is None:
        return [f"page: {url}"]
    if reaches_only_terminal(stream) and json_streams() is None:
        # A browser sends a fragment neither to the server nor in a Referer, so no proxy can log it.
        return [f"page: {url}#token={token.token}"]
    place = f"its token is in {escape(token.file)}" if token.file else "it needs a token"
    return [f"page: {url}", f"{place}; {reminder}" if reminder else place]


@asynccontextmanager
async def open_page(
    options: WebOptions, locate: Callable[[], Path], actions: Mapping[str, Action] | None = None
) -> AsyncIterator[Page | None]:
    """Serve the page during the block, if one is wanted. Call its ``unlock_with`` next. Raises ``ControlError``."""
    if (address := options.address) is None:
        yield None
        return
    from gossamer.mesh.extensions.http.access import LIMITS, Owner
    from gossamer.mesh.extensions.observe.web.api import Api
    from gossamer.mesh.extensions.observe.web.server import serving

    owner = Owner()
    access = read_access(options, address, LIMITS, owner)
    server = serving(address, access, Api(locate, may_write=options.write, actions=actions))
    async with listening(server, options, address) as url:
        yield Page(url, owner if access.admits_owner else None)


def print_own_pages(data: Path | None, mesh: str | None, out: Output) -> bool:
    """Print the link of each selected node that serves the page itself. Returns whether there is one."""
    if data is None:
        folders = [Path(status["data"]) for status in running(mesh)]
    else:
        with connect(data, mesh) as client:
            assert client.data is not None
            folders = [client.data]
    is_served = False
    for folder in folders:
        with Client(folder) as client, suppress(NoNode, UnknownRequest):  # it has just stopped, or has no page
            if url := client.ask("page-url"):
                _print(url, _token_of(folder), folder, out)
                is_served = True
    return is_served


async def serve_beside(options: WebOptions, data: Path, out: Output) -> None:
    """Serve the page of the node with the data directory ``data``, until a signal arrives."""
    over = asyncio.Event()
    handle_signals(over.set)
    async with open_page(options, lambda: data) as page:
        assert page is not None
        page.unlock_with(lambda: _token_of(data))
        report_ready()
        _print(page.url, page.token, data, out)
        await over.wait()
        report_stopping()


def _token_of(data: Path) -> OwnToken:
    with Client(data) as client:
        return OwnToken(**client.ask("page-token"))


def _print(url: str, token: OwnToken | None, data: Path, out: Output) -> None:
    fields = {"event": "ready", "web": url, "data": str(data), "token_file": token and token.file}
    out.value(fields, "\n".join(describe(url, token, sys.stdout, "in a terminal, this command prints a link with it")))
