"""Opens the page of ``gossamer up --web``, ``gossamer web`` and ``gossamer demo --web``."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, fields
from pathlib import Path
from typing import TYPE_CHECKING, Any

from mesh.cli.output.printer import Output, complain
from mesh.cli.process.stopping import handle_signals
from mesh.control.errors import ControlError, Misused
from mesh.transport.address import is_loopback, read_address

if TYPE_CHECKING:
    from mesh.observe.web.access import Access
    from mesh.observe.web.api import Action


@dataclass(frozen=True, slots=True, kw_only=True)
class WebOptions:
    """Where the page is served, and who may do what. Without ``address`` there is none."""

    address: str | None = None
    write: bool = False
    tokens: Path | None = None
    tls_cert: Path | None = None
    tls_key: Path | None = None
    client_ca: Path | None = None
    host: tuple[str, ...] = ()

    @classmethod
    def take(cls, options: dict[str, Any]) -> WebOptions:
        """Remove the values of ``web_options`` from ``options``. Raises ``Misused``."""
        given = {each.name: options.pop(f"web_{each.name}", each.default) for each in fields(cls)[1:]}
        if (address := options.pop("web", None)) is None:
            if cls(**given) != cls():
                raise Misused("these options are for the page", "add --web HOST:PORT")
            return cls()
        try:
            return cls(address=read_address(address), **given)
        except ValueError as wrong:
            raise Misused(f"--web: {wrong}", "for this machine alone, use 127.0.0.1:8088") from None


@asynccontextmanager
async def open_page(
    options: WebOptions, locate: Callable[[], Path], actions: Mapping[str, Action] | None = None
) -> AsyncIterator[str | None]:
    """Serve the page during the block, and yield its URL; None if none is wanted. Raises ``ControlError``."""
    if (address := options.address) is None:
        yield None
        return
    from mesh.observe.web.api import Api
    from mesh.observe.web.server import serving

    server = serving(address, _access(options, address), Api(locate, may_write=options.write, actions=actions))
    async with AsyncExitStack() as opened:
        try:
            url = await opened.enter_async_context(server)
        except OSError as failed:
            why = "the port is in use" if failed.errno == errno.EADDRINUSE else failed.strerror
            raise ControlError(f"the page cannot listen at {address}: {why}", "choose another (port 0: any)") from None
        if options.tls_cert is None and not is_loopback(address):
            complain("the page and its tokens travel unencrypted", "add --web-tls-cert, or use a proxy with TLS")
        yield url


def _access(options: WebOptions, address: str) -> Access:
    from mesh.base.http.tls import Tls
    from mesh.observe.web.access import Access, Unprotected

    if options.tls_cert is None and (options.tls_key or options.client_ca):
        raise Misused("--web-tls-key and --web-client-ca need --web-tls-cert", "give the certificate of the page")
    try:
        tls = Tls(options.tls_cert, options.tls_key, clients=options.client_ca) if options.tls_cert else None
        return Access(address, tokens=options.tokens, tls=tls, hosts=options.host)
    except Unprotected as wrong:
        remedy = "use 127.0.0.1, or add --web-tokens FILE (gossamer secret > FILE makes one) or --web-client-ca"
        raise Misused(f"--web: {wrong}", remedy) from None
    except ValueError as wrong:
        raise ControlError(str(wrong)) from None
    except OSError as failed:
        raise ControlError(f"{failed.filename}: {failed.strerror}", "check its name and permissions") from None


async def serve_beside(options: WebOptions, data: Path, out: Output) -> None:
    """Serve the page of the node with the data directory ``data``, until a signal arrives."""
    over = asyncio.Event()
    handle_signals(over.set)
    async with open_page(options, lambda: data) as url:
        out.value({"event": "ready", "web": url, "data": str(data)}, f"page: {url}")
        await over.wait()
