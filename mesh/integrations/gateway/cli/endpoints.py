"""Opens the gateways of ``gossamer up`` and of ``gossamer gateway``."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, fields
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from gossamer.mesh.base.extensions import entry_points, load
from gossamer.mesh.base.own_code import is_own_code
from gossamer.mesh.control.errors import ControlError, Misused
from gossamer.mesh.extensions.http.limits import Limits
from gossamer.mesh.node import Node

if TYPE_CHECKING:
    from gossamer.mesh.extensions.http.tls import Tls
    from gossamer.mesh.integrations.gateway.http.endpoint import Endpoint

AS_TYPED = {
    "give tokens or client certificates, or pass no_auth=True": (
        "give --tokens, --oidc or --client-ca, or pass --no-auth"
    ),
    "client certificates and no_auth": "--client-ca and --no-auth",
    "tokens and no_auth": "--tokens and --no-auth",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Gateways:
    """The gateways to open, by address, and their authentication."""

    a2a: str | None = None
    mcp: str | None = None
    tokens: Path | None = None
    oidc: str | None = None
    audience: str = "gossamer"
    tls_cert: Path | None = None
    tls_key: Path | None = None
    client_ca: Path | None = None
    no_auth: bool = False
    hosts: tuple[str, ...] = ()
    public_url: str | None = None
    proxies: tuple[str, ...] = ()
    keep_output: bool = False

    @classmethod
    def read(cls, given: Mapping[str, Any]) -> Gateways:
        """Read the gateway settings from the options of a command."""
        return cls(**{field.name: given[field.name] for field in fields(cls) if field.name in given})

    @property
    def callers(self) -> Any:
        """The authentication by tokens, if any. Raises ``Misused``."""
        if self.oidc is None:
            return self.tokens
        if self.tokens is not None:
            raise Misused("--tokens and --oidc cannot be combined", "give one of them")
        from gossamer.mesh.integrations.gateway.http.oidc import Oidc

        try:
            return Oidc(self.oidc, self.audience)
        except ValueError as wrong:
            raise Misused(f"--oidc: {wrong}", "see gossamer up --help") from None

    @property
    def tls(self) -> Tls | None:
        """The TLS settings, if any. Raises ``ControlError`` and ``Misused``."""
        if self.tls_cert is None:
            if self.tls_key or self.client_ca:
                raise Misused("--tls-key and --client-ca need --tls-cert", "see gossamer up --help")
            return None
        from gossamer.mesh.extensions.http.tls import Tls

        try:
            return Tls(self.tls_cert, self.tls_key, clients=self.client_ca)
        except ValueError as wrong:
            raise ControlError(str(wrong)) from None
        except OSError as failed:
            raise ControlError(f"{failed.filename}: {failed.strerror}") from None


def prepare(
    options: Gateways, limits: Limits | None = None
) -> Callable[[Node], AbstractAsyncContextManager[dict[str, str]]]:
    """Import the requested gateways before the node starts, since that would block its loop for a second.

    Returns a function that opens them for a node, and yields their URLs by kind. Raises ``ControlError``.
    """
    kinds = {kind: load_gateway(kind) for kind in entry_points("gateway") if getattr(options, kind) is not None}
    if options.keep_output:
        if "a2a" not in kinds:
            raise Misused("--keep-output requires an A2A gateway", "add --a2a HOST:PORT")
        kinds["a2a"] = partial(kinds["a2a"], keep_output=True)
    if not kinds and options != Gateways():
        raise Misused("these options require a gateway", "add --a2a HOST:PORT or --mcp HOST:PORT")
    tls = options.tls
    callers = options.callers

    @asynccontextmanager
    async def open_all(node: Node) -> AsyncIterator[dict[str, str]]:
        async with AsyncExitStack() as opened:
            urls = {}
            for kind, gateway in kinds.items():
                endpoint = _opened(partial(gateway, limits=limits), node, kind, options, callers, tls)
                urls[kind] = (await opened.enter_async_context(endpoint)).url
            yield urls

    return open_all


def load_gateway(kind: str) -> Any:
    """The class of a gateway. Raises ``ControlError`` if its packages are not installed."""
    try:
        return load(kind, entry_points("gateway")[kind])
    except ImportError as lacking:
        if is_own_code(lacking.name):
            raise
        remedy = f"run pip install '.[{kind}]' in the gossamer checkout"
        raise ControlError(f"the package {lacking.name} is not installed", remedy) from None


@asynccontextmanager
async def _opened(
    gateway: Any, node: Node, kind: str, options: Gateways, callers: Any, tls: Tls | None
) -> AsyncIterator[Endpoint]:
    address = getattr(options, kind)
    try:
        made = gateway(
            node, address, tokens=callers, no_auth=options.no_auth, tls=tls, hosts=options.hosts,
            public_url=options.public_url, proxies=options.proxies,
        )  # fmt: skip
    except ValueError as wrong:
        text = str(wrong)
        for call, typed in AS_TYPED.items():
            text = text.replace(call, typed)
        raise Misused(f"--{kind}: {text}", "see gossamer up --help") from None
    except OSError as failed:
        raise ControlError(f"{options.tokens}: {failed.strerror}", "gossamer secret > FILE makes a token") from None
    try:
        await made.__aenter__()
    except OSError as failed:
        raise ControlError(f"--{kind}: cannot listen at {address}: {failed.strerror}", "choose another port") from None
    try:
        yield made
    finally:
        await made.__aexit__(None, None, None)
