"""Access control for the live page and the Yjs server: checks a request's host, origin, and token or certificate."""

import socket
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Literal

from aiohttp import web
from cryptography.x509 import load_der_x509_certificate

from gossamer.mesh.extensions.http.admission import Admission, Limits, Refused
from gossamer.mesh.extensions.http.callers import Anyone, Caller, Callers, Tokens, bearer_token
from gossamer.mesh.extensions.http.proxies import DEFAULT_PORTS, HOST, is_ip_address, without_port
from gossamer.mesh.extensions.http.request_checks import LOOPBACK_HOSTS
from gossamer.mesh.extensions.http.tls import CLIENT, Certificates, Tls, name_in
from gossamer.transport.address import host_of, is_loopback

# A page sends about 3 requests a second, and 25 when it loads. The control socket takes 512 at once, for all commands.
LIMITS = Limits(requests_per_s=100.0, burst=1000, open_max=64, open_total_max=256)
PROXY_HEADERS = ("forwarded", "x-forwarded-", "x-real-ip", "via")  # how the names of the headers that proxies add begin

# "callers" need a token. So do "scrapers", unless they are on this machine and the server has only its own token.
# "probes" also have no limits: a process whose probe is refused gets restarted.
type Audience = Literal["callers", "scrapers", "anyone", "probes"]


class Unprotected(ValueError):
    """Other machines would reach the server, and it has neither tokens nor client certificates."""


class Owner:
    """Admits the holder of the token that a server has made for itself. That caller has no name."""

    scheme = Tokens.scheme

    def __init__(self) -> None:
        self._tokens: Tokens | None = None

    def accept(self, token: str) -> None:
        """Set the token. The server listens before that, while its node looks for a data directory."""
        self._tokens = Tokens({token: Caller("")})

    async def identify(self, headers: Mapping[str, str], scope: Mapping[str, Any]) -> Caller | None:
        if self._tokens is not None:
            return await self._tokens.identify(headers, scope)
        if bearer_token(headers):
            raise Refused(503, "the node is starting")  # 401 would sign out each open page at a restart
        return None


class Access:
    """The checks for a server at ``address``. ``hosts`` are further names under which it is reached, as NAME[:PORT].

    Without ``tokens`` or client certificates it admits ``owner``. Without that too, it admits anyone, on loopback only.

    Raises ``Unprotected``, ``ValueError`` for an invalid host or token file, and ``OSError`` for an unreadable file.
    """

    def __init__(
        self,
        address: str,
        *,
        tokens: Path | None = None,
        tls: Tls | None = None,
        owner: Owner | None = None,
        hosts: Iterable[str] = (),
        limits: Limits = LIMITS,
        option: str = "--web",
    ) -> None:
        self._option = option  # for the remedies in errors
        self.tls = tls
        self._is_local = is_loopback(address)
        callers: Callers = Anyone()
        if tokens is not None:
            callers = Tokens.read(tokens)
        elif tls is not None and tls.clients is not None:
            callers = Certificates()
        elif owner is not None:
            callers = owner
        elif not self._is_local:
            raise Unprotected(f"anyone who reaches {address} would be admitted")
        self.admits_owner = callers is owner
        self._admission = Admission(callers, limits)
        self._named = {each.lower() for each in hosts}
        if wrong := sorted(each for each in self._named if not HOST.fullmatch(each)):
            raise ValueError(f"{option}-host {wrong[0]!r}: give NAME or NAME:PORT, such as mesh.example.com:8443")
        self._hosts = {*LOOPBACK_HOSTS, host_of(address).lower(), *map(without_port, self._named)}
        if not self._is_local:
            self._hosts.add(socket.gethostname().lower())

    @asynccontextmanager
    async def admitted(self, request: web.Request, audience: Audience) -> AsyncIterator[str]:
        """Count the request as open, and yield its caller's name, or "". Raises ``Refused``."""
        self._check_site(request)
        if audience == "probes":
            yield ""
            return
        is_public = audience == "anyone" or (audience == "scrapers" and self.admits_owner and self._is_direct(request))
        headers = {name.lower(): value for name, value in request.headers.items()}
        headers["authorization"] = headers.get("authorization", "").encode(errors="replace").decode()
        scope = {"client": (request.remote or "", 0), "state": {CLIENT: _certificate_name(request)}}
        caller, key = await self._admission.admit(headers, scope, is_public=is_public)
        if caller is not None and caller.namespace != "default" and not is_public:
            raise Refused(403, "this token is limited to a namespace, but the page needs an unrestricted one")
        with self._admission.opened(key):
            yield caller.name if caller is not None and self._admission.callers.scheme else ""

    def _is_direct(self, request: web.Request) -> bool:
        """Whether the server is on loopback, and neither its options nor the request show a proxy.

        ``Host`` cannot decide this: a proxy passes on what its client has written there, or writes its own target.
        """
        is_forwarded = any(name.lower().startswith(PROXY_HEADERS) for name in request.headers)
        return self._is_local and not self._named and not is_forwarded

    def _check_site(self, request: web.Request) -> None:
        """Check the host and the origin, against DNS rebinding and cross-site requests."""
        host = request.headers.get("Host", "").lower()
        bare = without_port(host)
        # A browser always sends a host. The health checks of some load balancers do not.
        if host and bare not in self._hosts and (self._is_local or not is_ip_address(bare)):
            remedy = f"add it with {self._option}-host"
            raise Refused(421, f"the host name {bare!r:.300} is not allowed: {remedy}")
        if (origin := request.headers.get("Origin")) is not None and not self._is_own(origin.lower(), host):
            raise Refused(
                403,
                f"the origin {origin!r:.300} is not allowed. If that is your proxy, add it: --web-host NAME:PORT",
            )

    def _is_own(self, origin: str, host: str) -> bool:
        """Whether ``origin`` is the request's host, or a named one that a proxy has replaced. Ports must match too."""
        scheme, _, site = origin.partition("://")
        if scheme not in DEFAULT_PORTS or not site:
            return False
        own = self._named - {without_port(host)}  # for the request's own name, its host has the port
        if host in self._named or host not in map(without_port, self._named):  # or else a proxy has removed the port
            own.add(host)
        return site in own or f"{site}:{DEFAULT_PORTS[scheme]}" in own


def _certificate_name(request: web.Request) -> str:
    tls = request.get_extra_info("ssl_object")
    raw = tls and tls.getpeercert(binary_form=True)
    return name_in(load_der_x509_certificate(raw)) if raw else ""
