"""The options of an HTTP server, such as those of ``--web``: its address, and who may use it."""

from __future__ import annotations

import errno
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, fields
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, Self

from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.control.errors import ControlError, Misused
from gossamer.transport.address import is_loopback, read_address

if TYPE_CHECKING:
    from gossamer.mesh.extensions.http.access import Access, Owner
    from gossamer.mesh.extensions.http.admission import Limits


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerOptions:
    """Where an HTTP server listens, and who may use it. Without ``address`` there is none."""

    option: ClassVar[str]  # gives the address, and begins the names of the other options
    subject: ClassVar[str]
    exposed: ClassVar[str]  # what a caller can do, if the server has no token of its own

    address: str | None = None
    tokens: Path | None = None
    tls_cert: Path | None = None
    tls_key: Path | None = None
    client_ca: Path | None = None
    host: tuple[str, ...] = ()

    @classmethod
    def read(cls, options: Mapping[str, Any]) -> Self:
        """Read the server's settings from ``options``. Raises ``Misused``."""
        prefix = cls.option.removeprefix("--")
        given = {field.name: options.get(f"{prefix}_{field.name}", field.default) for field in fields(cls)[1:]}
        if (address := options.get(prefix, None)) is None:
            if cls(**given) != cls():
                raise Misused(f"these options are for {cls.subject}", f"add {cls.option} HOST:PORT")
            return cls()
        try:
            return cls(address=read_address(address), **given)
        except ValueError as wrong:
            raise Misused(f"{cls.option}: {wrong}", "for this machine alone, use 127.0.0.1:8088") from None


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
            complain(f"{subject} and its tokens are sent unencrypted", remedy)
        yield url


def read_access(options: ServerOptions, address: str, limits: Limits, owner: Owner | None = None) -> Access:
    """Read the files of tokens and certificates. Raises ``ControlError``."""
    from gossamer.mesh.extensions.http.access import Access, Unprotected
    from gossamer.mesh.extensions.http.tls import Tls

    option = options.option
    if options.tls_cert is None and (options.tls_key or options.client_ca):
        remedy = f"give the certificate of {options.subject}"
        raise Misused(f"{option}-tls-key and {option}-client-ca need {option}-tls-cert", remedy)
    try:
        tls = Tls(options.tls_cert, options.tls_key, clients=options.client_ca) if options.tls_cert else None
        return Access(
            address, tokens=options.tokens, tls=tls, owner=owner, hosts=options.host, limits=limits, option=option
        )
    except Unprotected:
        remedy = f"use 127.0.0.1, or add {option}-tokens FILE (gossamer secret > FILE makes one) or {option}-client-ca"
        raise Misused(f"{option}: anyone who reaches {address} could {options.exposed}", remedy) from None
    except ValueError as wrong:
        raise ControlError(str(wrong)) from None
    except OSError as failed:
        raise ControlError(f"{failed.filename}: {failed.strerror}", "check its name and permissions") from None
