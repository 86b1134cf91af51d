"""Prevents server-side request forgery (SSRF): gateways connect to private addresses only if these are allowed.

A name is resolved once, all of its addresses are checked, and only those are dialled. This prevents DNS rebinding.
A proxy resolves the name again, so only imports use one, and push targets never do.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from ssl import SSLContext
from types import ModuleType
from typing import Any
from urllib.parse import urlsplit

from gossamer.mesh.integrations.gateway.http.connections import Trace, authorities, proxy_for, race

type Address = IPv4Address | IPv6Address
type Resolver = Callable[[str, int], Awaitable[list[str]]]
type Token = str | Callable[[], str]  # a bearer token, or a function that returns the current one

NON_ASCII_MAX = 4096  # ``urlsplit`` normalises combining marks in quadratic time; a push target has no room for more
PORTS = {"http": 80, "https": 443}
NAT64 = ip_network("64:ff9b::/96")  # the last four bytes are an IPv4 address
ANSWER_S = 30.0


class NotAllowed(ValueError):
    """An address from outside of the mesh is local, private or invalid. Nothing was sent."""


class _NoAddress(NotAllowed):
    """This machine cannot resolve a host name."""


class Outbound:
    """Decides which addresses a gateway may connect to. By default, only public ones are allowed.

    ``allow`` lists private host names and networks that are allowed, too: ``("hooks.example.lan", "10.1.0.0/16")``.
    ``resolve`` returns the addresses of a host name.
    """

    def __init__(self, allow: Iterable[str] = (), resolve: Resolver | None = None) -> None:
        self._resolve = resolve or _resolve
        self._names: set[str] = set()
        self._networks: list[IPv4Network | IPv6Network] = []
        for each in allow:
            try:
                self._networks.append(ip_network(each))
            except ValueError:
                self._names.add(each.lower())

    async def check(self, url: str) -> list[str]:
        """Return the addresses to try for ``url``, in order. Raises ``NotAllowed``."""
        if len(url) - len(url.encode("ascii", "ignore")) > NON_ASCII_MAX:
            raise NotAllowed(f"{url!r:.80} has more than {NON_ASCII_MAX} characters outside of ASCII")
        try:
            parts = urlsplit(url)
            host = parts.hostname or ""
            port = parts.port or PORTS.get(parts.scheme, 0)
        except ValueError as wrong:
            raise NotAllowed(f"{url!r} is not a valid URL: {wrong}") from None
        if parts.scheme not in PORTS or not host:
            raise NotAllowed(f"{url!r} is not an http or https URL")
        try:
            found = [str(ip_address(host))]
        except ValueError:
            try:
                found = await self._resolve(host, port)
            except OSError, UnicodeError:
                found = []
        if not found:
            raise _NoAddress(f"{host} has no address")
        for each in found:
            address = ip_address(each.partition("%")[0])
            if host.lower() not in self._names and not is_public(address) and not self._is_near(address):
                raise NotAllowed(f"{host} is {address}, which is not public: allow it by name if this is intended")
        return found

    def _is_near(self, address: Address) -> bool:
        return any(address in each for each in self._networks)

    async def _check_for_proxy(self, url: str, server: str) -> None:
        """Like ``check``. Behind a proxy, outside names often have no address, and then the user must have given it."""
        try:
            await self.check(url)
        except _NoAddress as unknown:
            if (host := urlsplit(url).hostname) != urlsplit(server).hostname and host not in self._names:
                raise NotAllowed(
                    f"{unknown} that can be checked: allow it by name to reach it through the proxy"
                ) from None

    def client(self, http: ModuleType, *, tls: SSLContext | None = None, server: str = "", **options: Any) -> Any:
        """Return an ``AsyncClient`` of the module ``http`` (httpx or httpx2) that connects only to checked addresses,
        and follows no redirects.

        ``tls`` sets the trusted authorities and the client certificate. The default trusts the public authorities and
        those of the machine. With ``server``, the URL that the local user gave, it uses the machine's proxy.
        """
        limits = http.Limits(max_keepalive_connections=0)  # a pooled one may have been opened for another name
        transport = partial(http.AsyncHTTPTransport, verify=tls or authorities(http), limits=limits, trust_env=False)
        direct = transport()
        proxied: dict[str, Any] = {}  # by the URL of the proxy
        outbound = self

        class Checked(http.AsyncBaseTransport):  # type: ignore[name-defined]
            async def handle_async_request(self, request: Any) -> Any:
                url = str(request.url)
                if not server or (proxy := proxy_for(url)) is None:
                    return await race(await outbound.check(url), partial(self._dial, request))
                await outbound._check_for_proxy(url, str(http.URL(server)))
                if proxy not in proxied:
                    trusted = authorities(http) if urlsplit(proxy).scheme == "https" else None
                    proxied[proxy] = transport(proxy=http.Proxy(proxy, ssl_context=trusted))
                try:
                    return await proxied[proxy].handle_async_request(request)
                except (http.ProxyError, http.ConnectError) as failed:  # the request was not sent
                    raise http.ConnectError(f"{failed} (through the proxy {without_secrets(proxy)})") from failed

            async def _dial(self, request: Any, address: str, trace: Trace) -> Any:
                extensions = {**request.extensions, "sni_hostname": request.url.host, "trace": trace}
                dialled = http.Request(
                    request.method, request.url.copy_with(host=address), headers=request.headers, stream=request.stream,
                    extensions=extensions,
                )  # fmt: skip
                return await direct.handle_async_request(dialled)

            async def aclose(self) -> None:
                for inner in (direct, *proxied.values()):
                    await inner.aclose()

        options = {"timeout": ANSWER_S, **options}
        return http.AsyncClient(transport=Checked(), follow_redirects=False, trust_env=False, **options)


def own_machine(url: str) -> tuple[str, ...]:
    """Return the host of a URL that the local user gave, if it is an IP address or localhost.

    Any other name may resolve to an address that the user does not expect.
    """
    host = urlsplit(url).hostname or ""
    try:
        return (str(ip_address(host)),)
    except ValueError:
        return (host,) if host == "localhost" else ()


def token_now(token: Token) -> str:
    """Return the token for a request, without the line end and byte-order mark of the file that it was read from."""
    if not isinstance(given := token() if callable(token) else token, str):
        raise ValueError(f"token must be a string or a function such as Path(…).read_text, not {type(given).__name__}")
    text = given.removeprefix("\ufeff").strip()
    if not (text.isascii() and text.isprintable()):  # the error of the HTTP library would show it
        raise ValueError("the token has a line break or a character outside of ASCII: give only the token itself")
    return text


def without_secrets(url: str) -> str:
    """Return ``url`` for a log: without password and query."""
    parts = urlsplit(url)
    return parts._replace(netloc=parts.netloc.rpartition("@")[2], query="", fragment="").geturl()


def explain_status(status: int, *, has_token: bool) -> str:
    """Describe an HTTP error status of an imported server."""
    if status in (401, 403):
        return (
            f"the server refuses the token (HTTP {status})"
            if has_token
            else f"the server refuses access (HTTP {status}): give token="
        )
    return f"the server answers with HTTP {status}" + (": check the path of the URL" if status in (404, 405) else "")


def explain_network(failed: Exception) -> str:
    """Describe a network error of httpx or httpx2."""
    return f"the connection to the server failed: {str(failed) or type(failed).__name__}"


def is_public(address: Address) -> bool:
    """Whether the address is on the public internet. An IPv4 address that is embedded in it must be public too."""
    if isinstance(address, IPv6Address):
        inner = [address.ipv4_mapped, address.sixtofour, *(address.teredo or ())]
        if address in NAT64:
            inner.append(IPv4Address(int(address) & 0xFFFFFFFF))
        if address.ipv4_mapped is not None:
            return is_public(address.ipv4_mapped)
        if address.is_site_local or any(each is not None and not is_public(each) for each in inner):
            return False
    return address.is_global and not address.is_multicast and not address.is_reserved


async def _resolve(host: str, port: int) -> list[str]:
    found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return [str(each[4][0]) for each in found]
