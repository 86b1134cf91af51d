"""Determines the public URL and the client address of a request that came through a reverse proxy."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Any
from urllib.parse import urlsplit

PUBLIC_URL = "gossamer.public_url"  # the key in a request's scope
LOOPBACK = ("127.0.0.0/8", "::1")
DEFAULT_PORTS = {"http": 80, "https": 443}
HOST = re.compile(r"([a-z0-9_.-]{1,253}|\[[0-9a-f:.]{2,45}\])(:[0-9]{1,5})?")
PREFIX = re.compile(r"(/(?!\.\.?(/|$))([A-Za-z0-9_.~:@+=-]|%[0-9A-Fa-f]{2}){1,100}){0,20}")
FORWARDED = ("x-forwarded-for", "x-forwarded-host", "x-forwarded-port", "x-forwarded-prefix")


def public_url(scope: Mapping[str, Any]) -> str:
    """Return the URL at which the client of a request reaches the gateway, such as ``https://example.com:8443/team``.

    It has no last ``/`` and no ``/mcp``. It is safe in JSON and in the quoted string of a header.
    """
    return str(scope[PUBLIC_URL])


@dataclass(frozen=True, slots=True)
class PublicAddress:
    """Where clients reach a gateway. ``host`` includes the port. ``prefix`` is empty, or begins with ``/``.

    Raises ``ValueError`` for an invalid part. The error does not repeat it, since a stranger may have written it.
    """

    scheme: str
    host: str
    prefix: str = ""

    def __post_init__(self) -> None:
        if self.scheme not in ("http", "https"):
            raise ValueError("the scheme must be http:// or https://")
        if not HOST.fullmatch(self.host):
            raise ValueError("the host is not a name or an IP address, with an optional port")
        if not PREFIX.fullmatch(self.prefix):
            raise ValueError("the prefix is not a plain path such as /team")

    @classmethod
    def parse(cls, url: str) -> PublicAddress:
        """Read a URL that the user gave. Raises ``ValueError``."""
        try:
            parts = urlsplit(url.strip())
            if parts.query or parts.fragment:
                raise ValueError("a query or a fragment is not allowed")
            return cls(parts.scheme, parts.netloc.lower(), parts.path.rstrip("/"))
        except ValueError as wrong:
            raise ValueError(f"{url!r} is not a public URL such as https://example.com/team: {wrong}") from None

    def __str__(self) -> str:
        return f"{self.scheme}://{self.host}{self.prefix}"


class Proxies:
    """Reads the ``X-Forwarded-`` headers of requests that come from loopback or from one of the ``trusted`` networks.

    If ``fixed`` is given, it is the public address of every request. Raises ``ValueError`` for an invalid network.
    """

    def __init__(self, trusted: Iterable[str] = (), fixed: PublicAddress | None = None) -> None:
        self.fixed = fixed
        try:
            self._trusted = [ip_network(each, strict=False) for each in (*LOOPBACK, *trusted)]
        except ValueError as wrong:
            raise ValueError(f"a proxy must be an IP address or a network such as 10.0.0.0/8: {wrong}") from None

    def trusts(self, peer: str) -> bool:
        """Whether the address ``peer`` is that of a proxy."""
        address = _address(peer)
        return address is not None and any(address in each for each in self._trusted)

    def client(self, peer: str, headers: Mapping[str, str]) -> str:
        """Return the client's address. Each proxy appends its peer to the header; the client may invent the rest."""
        for each in reversed(headers.get("x-forwarded-for", "").split(",")):
            if not self.trusts(peer) or (address := _address(each.strip())) is None:
                break
            peer = str(address)
        return peer

    def address(self, peer: str, scheme: str, headers: Mapping[str, str], hosts: Iterable[str] | None) -> PublicAddress:
        """Return the public address of a request. Raises ``ValueError`` for an invalid header.

        A forwarded host counts only if it is among ``hosts``; None allows every host.
        """
        if self.fixed is not None:
            return self.fixed

        def forwarded(name: str) -> str:
            is_read = name == "proto" or self.trusts(peer)  # a client gains nothing by claiming TLS
            return headers.get(f"x-forwarded-{name}", "").partition(",")[0].strip() if is_read else ""

        host = forwarded("host").lower()
        port = forwarded("port")
        if not host or (hosts is not None and without_port(host) not in hosts):
            host = headers.get("host", "").lower()
        if host == without_port(host) and port not in ("", "80", "443"):
            host = f"{host}:{port}"
        is_secure = "https" in (scheme, forwarded("proto").lower())
        return PublicAddress("https" if is_secure else "http", host, forwarded("prefix").rstrip("/"))


def without_port(host: str) -> str:
    """Return ``host`` in lower case, without its port."""
    bare, colon, port = host.lower().rpartition(":")
    return bare if colon and port.isdecimal() else host.lower()


def is_ip_address(host: str) -> bool:
    try:
        ip_address(host.strip("[]"))
    except ValueError:
        return False
    return True


def _address(text: str) -> IPv4Address | IPv6Address | None:
    """Read an IP address, which some proxies write with a port."""
    for each in (text, without_port(text).strip("[]")):
        try:
            address = ip_address(each.partition("%")[0])
        except ValueError:
            continue
        return getattr(address, "ipv4_mapped", None) or address
    return None
