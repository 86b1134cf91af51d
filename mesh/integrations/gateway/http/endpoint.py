"""The base class of the A2A and MCP gateways: a listening address with its TLS, access rules and ASGI application."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from dataclasses import replace
from os import PathLike
from pathlib import Path
from types import TracebackType
from typing import Any, Self
from urllib.parse import urlsplit

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.http.admission import Admission, Limits
from gossamer.mesh.extensions.http.callers import Anyone, Caller, Callers, Tokens
from gossamer.mesh.extensions.http.proxies import Proxies, PublicAddress
from gossamer.mesh.extensions.http.request_checks import LOOPBACK_HOSTS, App, RequestChecks
from gossamer.mesh.extensions.http.tls import Certificates, Tls
from gossamer.mesh.integrations.gateway.http.open_requests import OpenRequests
from gossamer.mesh.integrations.gateway.http.outbound import Outbound
from gossamer.mesh.integrations.gateway.http.request_spans import traced
from gossamer.mesh.integrations.gateway.http.server import address_of, listen, serving
from gossamer.mesh.messaging.content.spans import outside_spans
from gossamer.transport.address import is_loopback, read_address, split_address

log = escaping_logger("gossamer.gateway")


class Endpoint(ABC):
    """The base class of gateways. ``async with A2AGateway(node, "127.0.0.1:8080") as gateway`` serves for the block.

    - ``tokens``: the path of a token file (``Tokens.read``), a mapping from token to ``Caller``, or your own
      ``Callers``. Without tokens or client certificates, the gateway may listen only on loopback, and may have no
      ``hosts``, ``public_url`` or ``proxies``, since those bring clients from other machines.
    - ``no_auth``: allow all that without authentication. Every client that reaches the gateway is admitted.
    - ``tls``: the server certificate, and the authorities whose client certificates count like tokens.
    - ``hosts``: further host names that a gateway with ``no_auth`` accepts in requests.
    - ``public_url``: the URL at which clients reach the gateway through a proxy, such as ``https://example.com/team``.
      Without it, each request's ``Host`` and ``X-Forwarded-`` headers give that address.
    - ``proxies``: the IP addresses and networks whose ``X-Forwarded-`` headers count, besides loopback.
    - ``limits``: limits on the size, rate and number of requests.
    - ``outbound``: the addresses that the gateway may connect to on behalf of a client.

    Raises ``ValueError`` for an address or option that needs tokens, and ``OSError`` if it cannot listen.

    ``Agent(callers=[…])`` treats a client like the gateway's node, and does not limit tasks. A gateway on a node
    without agents reaches all agents.

    When the gateway stops, open requests get 2 s to finish. Calls are then cancelled. Tasks continue, and their clients
    get an error with the task's id.
    """

    public: tuple[str, ...] = ()  # paths that are read without a token
    _protocol = "http"  # in the names of spans

    def __init__(
        self, node: CoreNode, address: str = "127.0.0.1:0", *,
        tokens: str | PathLike[str] | Mapping[str, Caller] | Callers | None = None, no_auth: bool = False,
        tls: Tls | None = None, hosts: Iterable[str] = (), limits: Limits | None = None,
        outbound: Outbound | None = None, public_url: str | None = None, proxies: Iterable[str] = (),
    ) -> None:  # fmt: skip
        self._node = node
        self._address = read_address(address)
        self._tls = tls
        hosts = _several(hosts)
        proxies = _several(proxies)
        routes = (*hosts, *proxies) if public_url is None else (public_url,)
        callers = callers_of(tokens, self._address, no_auth=no_auth, tls=tls, through=routes)
        self._admission = Admission(callers, limits)
        host = split_address(self._address)[0]
        self._hosts = (*LOOPBACK_HOSTS, f"[{host}]" if ":" in host else host, *hosts)
        self._outbound = outbound or Outbound()
        self._opened: AsyncExitStack | None = None
        self.address = ""  # set once it listens
        self._resource = urlsplit(self.url).path
        fixed = None if public_url is None else PublicAddress.parse(public_url)
        if fixed is not None:  # it may be given with ``/mcp`` or without
            fixed = replace(fixed, prefix=fixed.prefix.removesuffix(self._resource))
        self._proxies = Proxies(proxies, fixed)

    @property
    def is_known(self) -> bool:
        """Whether callers must authenticate."""
        return bool(self._admission.callers.scheme)

    @property
    def url(self) -> str:
        """The URL at which clients on this machine reach the gateway."""
        return f"{'http' if self._tls is None else 'https'}://{self.address}"

    @abstractmethod
    def _application(self) -> AbstractAsyncContextManager[App]:
        """Return the application that handles requests after their checks."""

    def _explain(self, path: str, status: int, text: str) -> Any:
        """Return the JSON body for a request that is refused."""
        return {"error": text}

    def _before_close(self) -> None:  # noqa: B027 - a hook
        """Called while clients are still connected."""

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as opened:
            listening = listen(self._address)
            opened.callback(listening.close)
            self.address = address_of(listening)
            with outside_spans():
                app = await opened.enter_async_context(self._application())
            admissions = OpenRequests.of(self._node).admissions
            admissions.append(self._admission)
            opened.callback(admissions.remove, self._admission)
            guard = RequestChecks(
                app, self._admission, hosts=self._hosts, public=self.public, explain=self._explain,
                proxies=self._proxies, resource=self._resource,
            )  # fmt: skip
            answer = traced(guard, self._node, self._protocol)
            with outside_spans():
                await opened.enter_async_context(serving(answer, listening, self._tls))
            opened.callback(self._before_close)
            self._opened = opened.pop_all()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, wrong: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._opened is not None:
            await self._opened.aclose()


def _several(given: Iterable[str]) -> tuple[str, ...]:
    return (given,) if isinstance(given, str) else tuple(given)


def callers_of(
    tokens: str | PathLike[str] | Mapping[str, Caller] | Callers | None, address: str, *, no_auth: bool,
    tls: Tls | None = None, through: Sequence[str] = (),
) -> Callers:  # fmt: skip
    """Return the authentication for ``address``, which clients also reach ``through`` these URLs, hosts or proxies.

    Raises ``ValueError`` if other machines could call without credentials, unless ``no_auth`` allows that.
    """
    if tokens is not None:
        if no_auth:
            raise ValueError("tokens and no_auth cannot be combined")
        if isinstance(tokens, str | PathLike):
            return Tokens.read(Path(tokens))
        return Tokens(tokens) if isinstance(tokens, Mapping) else tokens
    if tls is not None and tls.clients is not None:
        if no_auth:
            raise ValueError("client certificates and no_auth cannot be combined")
        return Certificates()
    if through or not is_loopback(address):
        route = f" through {through[0]}" if through else ""
        if not no_auth:
            raise ValueError(
                f"{address} can be reached from other machines{route}: give tokens or client certificates, or pass "
                "no_auth=True"
            )
        log.warning("anyone who can reach %s%s can call the agents of this mesh", address, route)
    return Anyone()
