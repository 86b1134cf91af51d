"""Opens the page of ``gossamer up --web``, ``gossamer web`` and ``gossamer demo --web``."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, fields
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, Self

from mesh.cli.input.options import WEB_PREFIX
from mesh.cli.output.printer import Output, complain
from mesh.cli.process.service import report_ready, report_stopping
from mesh.cli.process.stopping import handle_signals
from mesh.control.errors import ControlError, Misused
from mesh.transport.address import is_loopback, read_address

if TYPE_CHECKING:
    from mesh.extensions.http.admission import Limits
    from mesh.extensions.observe.web.access import Access
    from mesh.extensions.observe.web.api import Action


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerOptions:
    """Where an HTTP server listens, and who may use it. Without ``address`` there is none."""

    option: ClassVar[str]  # gives the address, and begins the names of the other options
    subject: ClassVar[str]
    exposed: ClassVar[str]  # what a caller can do

    address: str | None = None
    tokens: Path | None = None
    tls_cert: Path | None = None
    tls_key: Path | None = None
    client_ca: Path | None = None
    host: tuple[str, ...] = ()

    @classmethod
    def take(cls, options: dict[str, Any]) -> Self:
        """Remove its values from ``options``. Raises ``Misused``."""
        prefix = cls.option.removeprefix("--")
        given = {field.name: options.pop(f"{prefix}_{field.name}", field.default) for field in fields(cls)[1:]}
        if (address := options.pop(prefix, None)) is None:
            if cls(**given) != cls():
                raise Misused(f"these options are for {cls.subject}", f"add {cls.option} HOST:PORT")
            return cls()
        try:
            return cls(address=read_address(address), **given)
        except ValueError as wrong:
            raise Misused(f"{cls.option}: {wrong}", "for this machine alone, use 127.0.0.1:8088") from None


@dataclass(frozen=True, slots=True, kw_only=True)
class WebOptions(ServerOptions):
    """Where the page is served, and who may do what."""

    option: ClassVar[str] = WEB_PREFIX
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
    from mesh.extensions.observe.web.access import LIMITS
    from mesh.extensions.observe.web.api import Api
    from mesh.extensions.observe.web.server import serving

    access = read_access(options, address, LIMITS)
    server = serving(address, access, Api(locate, may_write=options.write, actions=actions))
    async with listening(server, options, address) as url:
        yield url


@asynccontextmanager
async def listening(
    server: AbstractAsyncContextManager[str], options: ServerOptions, address: str
) -> AsyncIterator[str]:
    """Run ``server`` during the block, and yield its URL. Raises ``ControlError``."""
    subject = options.subject
    async with AsyncExitStack() as opened:
        try:
            url = await opened.enter_async_context(server)
        except OSError as failed:
            why = "the port is in use" if failed.errno == errno.EADDRINUSE else failed.strerror
            raise ControlError(f"{subject} cannot listen at {address}: {why}", "choose another (port 0: any)") from None
        if options.tls_cert is None and not is_loopback(address):
            remedy = f"add {options.option}-tls-cert, or use a proxy with TLS"
            complain(f"{subject} and its tokens travel unencrypted", remedy)
        yield url


def read_access(options: ServerOptions, address: str, limits: Limits) -> Access:
    """Read the files of tokens and certificates. Raises ``ControlError``."""
    from mesh.extensions.http.tls import Tls
    from mesh.extensions.observe.web.access import Access, Unprotected

    option = options.option
    if options.tls_cert is None and (options.tls_key or options.client_ca):
        remedy = f"give the certificate of {options.subject}"
        raise Misused(f"{option}-tls-key and {option}-client-ca need {option}-tls-cert", remedy)
    try:
        tls = Tls(options.tls_cert, options.tls_key, clients=options.client_ca) if options.tls_cert else None
        return Access(address, tokens=options.tokens, tls=tls, hosts=options.host, limits=limits, option=option)
    except Unprotected:
        remedy = f"use 127.0.0.1, or add {option}-tokens FILE (gossamer secret > FILE makes one) or {option}-client-ca"
        raise Misused(f"{option}: anyone who reaches {address} could {options.exposed}", remedy) from None
    except ValueError as wrong:
        raise ControlError(str(wrong)) from None
    except OSError as failed:
        raise ControlError(f"{failed.filename}: {failed.strerror}", "check its name and permissions") from None


async def serve_beside(options: WebOptions, data: Path, out: Output) -> None:
    """Serve the page of the node with the data directory ``data``, until a signal arrives."""
    over = asyncio.Event()
    handle_signals(over.set)
    async with open_page(options, lambda: data) as url:
        report_ready()
        out.value({"event": "ready", "web": url, "data": str(data)}, f"page: {url}")
        await over.wait()
        report_stopping()
