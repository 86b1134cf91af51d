"""Access control for the live page and the Yjs server: checks a request's host, origin, and token or certificate."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Literal, TypeAlias

from aiohttp import web
from cryptography.x509 import load_der_x509_certificate

from gossamer.mesh.extensions.http.admission import Admission, Limits, Refused
from gossamer.mesh.extensions.http.callers import Anyone, Callers, Tokens
from gossamer.mesh.extensions.http.proxies import DEFAULT_PORTS, HOST, is_ip_address, without_port
from gossamer.mesh.extensions.http.request_checks import LOOPBACK_HOSTS
from gossamer.mesh.extensions.http.tls import CLIENT, Certificates, Tls, name_in
from gossamer.transport.address import host_of, is_loopback

# A page sends about 3 requests a second, and 25 when it loads. The control socket takes 512 at once, for all commands.
LIMITS = Limits(requests_per_s=100.0, burst=1000, open_max=64, open_total_max=256)

# Only "callers" need a token. "probes" also have no limits: a process whose probe is refused gets restarted.
Audience: TypeAlias = Literal["callers", "anyone", "probes"]


class Unprotected(ValueError):
    """Other machines would reach the page, and it has neither tokens nor client certificates."""


class Access:
    """The checks for a server at ``address``. ``hosts`` are further names under which it is reached, as NAME[:PORT].

    Raises ``Unprotected``, ``ValueError`` for an invalid host or token file, and ``OSError`` for an unreadable file.
    """

    def __init__(
        self,
        address: str,
        *,
        tokens: Path | None = None,
        tls: Tls | None = None,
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
        elif not self._is_local:
            raise Unprotected(f"anyone who reaches {address} could read all tasks and state")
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
        is_public = audience == "anyone"
        headers = {name.lower(): value for name, value in request.headers.items()}
        headers["authorization"] = headers.get("authorization", "").encode(errors="replace").decode()
        scope = {"client": (request.remote or "", 0), "state": {CLIENT: _certificate_name(request)}}
        caller, key = await self._admission.admit(headers, scope, is_public=is_public)
        if caller is not None and caller.namespace != "default" and not is_public:
            raise Refused(403, "this token is limited to a namespace, but the page needs an unrestricted one")
        with self._admission.opened(key):
            yield caller.name if caller is not None and self._admission.callers.scheme else ""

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
