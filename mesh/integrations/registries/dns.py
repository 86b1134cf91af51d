"""``dns://NAME[:PORT][?server=IP[:PORT]]``: all A and AAAA records of a name, such as a headless service."""

import ipaddress
import socket
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.extensions.connections.drivers import load
from gossamer.mesh.integrations.registries.registry import Registry, RegistryEntry
from gossamer.transport.address import DEFAULT_PORT, join_address
from gossamer.transport.network.host_names import NAMES

DNS_PORT = 53
FORM = "Write dns://NAME:PORT, and to ask a server of your choice add ?server=IP:PORT"


class DnsRegistry(Registry):
    """A read-only registry: it announces nothing, since DNS records are maintained elsewhere."""

    def __init__(self, url: Url) -> None:
        url.check_options("server", "ttl")
        if url.has_tls or url.user or url.names_password:
            raise url.invalid("has a user, a password or TLS, which DNS does not use", FORM)
        name = url
        server = None
        try:
            if path := url.path.strip("/"):  # dns://SERVER/NAME:PORT, as in RFC 4501 and gRPC
                name = Url.parse(f"dns://{path}")
                server = url if url.hosts else None
            if "server" in url.options:
                server = Url.parse(f"dns://{url.options['server']}")
            servers = server.addresses(DNS_PORT) if server else []
            for host, _ in servers:
                ipaddress.ip_address(host)
        except ValueError:
            raise url.invalid("has an invalid name, or a server that is not an IP address", FORM) from None
        [(self._name, self._port)] = name.addresses(DEFAULT_PORT, at_most=1)
        self._resolve: Callable[[str], Awaitable[list[str]]] = _ask_system
        if servers:
            self._resolve = partial(
                load("gossamer.mesh.integrations.registries.dns_server:ask[dns]", "dns://…?server="), servers
            )

    async def entries(self) -> Sequence[RegistryEntry]:
        if not (hosts := await self._resolve(self._name)):
            raise AdapterError(
                f"{self._name} has no address", "Check the name. In Kubernetes, set publishNotReadyAddresses: true"
            )
        return [RegistryEntry((join_address(each, self._port),)) for each in sorted(hosts)]


async def _ask_system(name: str) -> list[str]:
    try:
        return [each.host for each in await NAMES.find(name)]
    except socket.gaierror as failed:
        if failed.errno in (socket.EAI_NONAME, getattr(socket, "EAI_NODATA", None)):
            return []
        raise AdapterError(f"{name} cannot be resolved: {failed.strerror}", "Check this machine's DNS server") from None
