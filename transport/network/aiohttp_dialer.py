"""Opens WebSockets with aiohttp. ``websocket.py`` limits the time of a dial, and runs its conduit."""

from __future__ import annotations

import socket
import ssl
from typing import NoReturn

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from yarl import URL

from gossamer.transport.base import MESSAGE_BYTES_MAX, DialFault
from gossamer.transport.errors import NO_NODE, UNKNOWN_NAME
from gossamer.transport.network.aiohttp_conduit import AiohttpConduit
from gossamer.transport.network.aiohttp_internals import Connector, transport_of
from gossamer.transport.network.certificate import binding_of, client_context
from gossamer.transport.network.conduit import CLOSE_S
from gossamer.transport.network.dial_errors import NOT_LISTENING, DialError, describe
from gossamer.transport.network.host_names import HostResolver
from gossamer.transport.network.sockets import SocketFactory, tune_socket


class AiohttpDialer:
    """The dials of one transport. They share a session of aiohttp, which the first one creates."""

    def __init__(self, names: HostResolver, socket_for: SocketFactory) -> None:
        self._names = names
        self._socket_for = socket_for
        self._session: aiohttp.ClientSession | None = None
        self._connector: Connector  # there is one when there is a session

    async def open(self, address: str, host: str, port: int, path: str) -> AiohttpConduit:
        """Raises ``DialError``, ``OSError`` and ``ValueError``."""
        try:
            return await self._open(address, host, port, path)
        except aiohttp.ClientError as failed:
            raise DialError(*_fault_of(failed)) from failed

    async def close(self) -> None:
        if self._session is not None:
            await self._connector.finish()
            await self._session.close()
            self._session = None

    def abandon(self) -> None:
        if self._session is not None:
            self._session.detach()  # else aiohttp complains that it was not closed

    async def _open(self, address: str, host: str, port: int, path: str) -> AiohttpConduit:
        socket_ = await self._client().ws_connect(
            URL.build(scheme="wss", host=host, port=port, path=path),
            timeout=aiohttp.ClientWSTimeout(ws_close=CLOSE_S),
            autoclose=False,
            autoping=False,
            compress=0,
            max_msg_size=MESSAGE_BYTES_MAX + 1,
        )
        transport = transport_of(socket_)
        certificate = transport.get_extra_info("ssl_object").getpeercert(binary_form=True)
        tune_socket(transport.get_extra_info("socket"))
        return AiohttpConduit(socket_, transport, remote=address, binding=binding_of(certificate))

    def _client(self) -> aiohttp.ClientSession:
        if self._session is None:
            no_redirects = aiohttp.TraceConfig()
            no_redirects.on_request_redirect.append(_refuse_redirect)
            self._connector = Connector(
                ssl=client_context(), limit=0, use_dns_cache=False, force_close=True, resolver=_Resolver(self._names),
                socket_factory=self._socket_for,
            )  # fmt: skip
            self._session = aiohttp.ClientSession(
                connector=self._connector,
                cookie_jar=aiohttp.DummyCookieJar(),
                timeout=aiohttp.ClientTimeout(total=None),
                skip_auto_headers=("User-Agent",),
                trace_configs=[no_redirects],
            )
        return self._session


class _Resolver(AbstractResolver):
    """Adapts ``HostResolver`` for aiohttp, whose own resolver blocks the default executor while DNS is silent."""

    def __init__(self, names: HostResolver) -> None:
        self._names = names

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        found = await self._names.find(host, family, socket.AI_ADDRCONFIG)
        return [
            ResolveResult(
                hostname=host, host=f"{address.host}%{address.scope}" if address.scope else address.host, port=port,
                family=address.family, proto=0, flags=socket.AI_NUMERICHOST,
            )
            for address in found
        ]  # fmt: skip

    async def close(self) -> None:
        """Do nothing: the resolver outlives the transport."""


async def _refuse_redirect(*_: object) -> NoReturn:
    """A node never redirects; following one would let any host send this node's requests anywhere."""
    raise aiohttp.ClientError("answered with a redirect")


def _fault_of(failed: aiohttp.ClientError) -> tuple[DialFault, str]:
    """Classify an error of aiohttp."""
    detail = describe(failed)
    match failed:
        case TimeoutError():
            return DialFault.TIMEOUT, "no answer in time"
        case aiohttp.WSServerHandshakeError(status=503):
            return DialFault.UNREACHABLE, "the node is at its connection limit"
        case aiohttp.WSServerHandshakeError(status=status):
            return DialFault.REFUSED, f"{NO_NODE} (HTTP {status})"
        case aiohttp.ClientSSLError() | ssl.SSLError():
            return DialFault.TLS, detail
        case aiohttp.ClientConnectorDNSError():
            return DialFault.UNREACHABLE, f"{UNKNOWN_NAME}: {detail}"
        case aiohttp.InvalidURL():
            return DialFault.INVALID, detail
        case aiohttp.ClientConnectorError():
            match failed.os_error:  # by class: the numbers differ between loops
                case ConnectionRefusedError():
                    return DialFault.REFUSED, NOT_LISTENING
                case ConnectionResetError(errno=int()) | BrokenPipeError():
                    return DialFault.TLS, "connection closed during the TLS handshake"
                case _:
                    return DialFault.UNREACHABLE, detail
        case _:
            return DialFault.UNREACHABLE, detail
