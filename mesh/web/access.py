"""Decides who may use the page: by the host that a request names, its origin, and its token or certificate."""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path

from aiohttp import web
from cryptography.x509 import load_der_x509_certificate

from mesh.gateway.http.admission import Admission, Limits, Refused
from mesh.gateway.http.callers import Anyone, Callers, Tokens
from mesh.gateway.http.proxies import without_port
from mesh.gateway.http.request_checks import LOOPBACK_HOSTS
from mesh.gateway.http.tls import CLIENT, Certificates, Tls, name_in
from mesh.transport.address import host_of, is_loopback

# A page sends about 3 requests a second, and 25 when it loads. The control socket takes 512 at once, for all commands.
LIMITS = Limits(requests_per_s=100.0, burst=1000, open_max=64, open_total_max=256)


class Unprotected(ValueError):
    """Other machines would reach the page, and it has neither tokens nor client certificates."""


class Access:
    """The checks for a server at ``address``. ``hosts`` are further names under which it is reached.

    Raises ``Unprotected``, ``ValueError`` for an invalid file of tokens, and ``OSError`` for an unreadable one.
    """

    def __init__(
        self, address: str, *, tokens: Path | None = None, tls: Tls | None = None, hosts: Iterable[str] = ()
    ) -> None:
        self.tls, self._is_local = tls, is_loopback(address)
        callers: Callers = Anyone()
        if tokens is not None:
            callers = Tokens.read(tokens)
        elif tls is not None and tls.clients is not None:
            callers = Certificates()
        elif not self._is_local:
            raise Unprotected(f"anyone who reaches {address} could read all tasks and state")
        self._admission = Admission(callers, LIMITS)
        self._named = {without_port(each) for each in hosts}
        self._hosts = {*LOOPBACK_HOSTS, host_of(address).lower(), *self._named}
        if not self._is_local:
            self._hosts.add(socket.gethostname().lower())

    @asynccontextmanager
    async def admitted(self, request: web.Request, *, is_public: bool) -> AsyncIterator[str]:
        """Count the request as open, and yield its caller's name, or "". Raises ``Refused``.

        ``is_public``: it needs no token, since its answer has nothing of the mesh.
        """
        self._check_site(request)
        headers = {name.lower(): value for name, value in request.headers.items()}
        headers["authorization"] = headers.get("authorization", "").encode(errors="replace").decode()
        scope = {"client": (request.remote or "", 0), "state": {CLIENT: _certificate_name(request)}}
        caller, key = await self._admission.admit(headers, scope, is_public=is_public)
        if caller is not None and caller.namespace != "default" and not is_public:
            raise Refused(403, "this token is limited to a namespace, and the page shows all: use one without")
        with self._admission.opened(key):
            yield caller.name if caller is not None and self._admission.callers.scheme else ""

    def _check_site(self, request: web.Request) -> None:
        """Another site can point its own name at this address, and can make a browser send requests here."""
        host = request.headers.get("Host", "").lower()
        bare = without_port(host)
        if bare not in self._hosts and (self._is_local or not _is_ip_address(bare)):
            raise Refused(421, "this page is not reached under that name: add it with --web-host")
        if (origin := request.headers.get("Origin")) is not None:
            site = origin.lower().partition("://")[2]
            is_proxy = without_port(site) in self._named and without_port(site) != bare
            if site != host and not is_proxy and site not in self._named:  # another port is another site
                raise Refused(403, "pages of other sites may not use this one")


def _is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        return False
    return True


def _certificate_name(request: web.Request) -> str:
    tls = request.get_extra_info("ssl_object")
    raw = tls and tls.getpeercert(binary_form=True)
    return name_in(load_der_x509_certificate(raw)) if raw else ""
