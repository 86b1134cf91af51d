"""Starts the web server of the live page, for ``gossamer up --web``, ``gossamer web`` and ``gossamer demo --web``."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar

from gossamer.mesh.cli.output.printer import Output
from gossamer.mesh.cli.process.service import report_ready, report_stopping
from gossamer.mesh.cli.process.stopping import handle_signals
from gossamer.mesh.extensions.http.cli.options import ServerOptions, listening, read_access

if TYPE_CHECKING:
    from gossamer.mesh.extensions.observe.web.api import Action


@dataclass(frozen=True, slots=True, kw_only=True)
class WebOptions(ServerOptions):
    """Where the page is served, and who may do what."""

    option: ClassVar[str] = "--web"
    subject: ClassVar[str] = "the page"
    exposed: ClassVar[str] = "read all tasks and state"

    write: bool = False


@asynccontextmanager
async def open_page(
    options: WebOptions, locate: Callable[[], Path], actions: Mapping[str, Action] | None = None
) -> AsyncIterator[str | None]:
    """Serve the page during the block, and yield its URL; None if none is wanted. Raises ``ControlError``."""
    if (address := options.address) is None:
        yield None
        return
    from gossamer.mesh.extensions.http.access import LIMITS
    from gossamer.mesh.extensions.observe.web.api import Api
    from gossamer.mesh.extensions.observe.web.server import serving

    access = read_access(options, address, LIMITS)
    server = serving(address, access, Api(locate, may_write=options.write, actions=actions))
    async with listening(server, options, address) as url:
        yield url


async def serve_beside(options: WebOptions, data: Path, out: Output) -> None:
    """Serve the page of the node with the data directory ``data``, until a signal arrives."""
    over = asyncio.Event()
    handle_signals(over.set)
    async with open_page(options, lambda: data) as url:
        report_ready()
        out.value({"event": "ready", "web": url, "data": str(data)}, f"page: {url}")
        await over.wait()
        report_stopping()
