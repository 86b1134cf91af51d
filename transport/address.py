"""Parses and formats the addresses of nodes, with errors that show the user what to write.

An address is ``HOST:PORT``. An IPv6 host is in brackets, and a link-local one has its scope after ``%``.
"""

import ipaddress
import re
from collections.abc import Iterable
from typing import Any

from gossamer.transport.errors import PROXY_REMEDY

DEFAULT_PORT = 17470  # unassigned by IANA; the next free one is taken when a second node runs on this host
ALL_INTERFACES = "*"  # the host of "every interface, IPv4 and IPv6 on one port"
_SCHEMES = ("ws", "wss", "http", "https", "tcp")  # a URL with one of these is read as the address of a node
_AROUND = " \t\r\n\"'`\ufeff"  # stripped from both ends: white space, quotes and a byte order mark
# A URL of any other scheme. It has commas between its hosts, so it ends at a space, or at a comma before a scheme.
_SCHEME = r"[a-z][a-z0-9+.-]*://"
OTHER_URL = re.compile(rf"(?<![\w+.-])(?!(?:{'|'.join(_SCHEMES)})://){_SCHEME}(?:(?!,{_SCHEME})\S)*", re.IGNORECASE)
_NAME = re.compile(r"[\w-]{1,63}(\.[\w-]{1,63})*\.?")  # of a host, or an IPv4 address
_HOST_CHARS_MAX = 255  # a DNS name's limit; also keeps an address inside ``mesh.base.messages.Contact``


def split_address(address: str) -> tuple[str, int]:
    """Return the host, without brackets, and the port. Raises ``ValueError`` with a remedy if it is not an address."""
    if not isinstance(address, str):
        raise TypeError(f"an address must be a str, HOST:PORT, not {address!r}")
    if address.isdigit():
        raise ValueError(f"{address!r} has no host: write HOST:PORT; 0.0.0.0:{address} listens on every interface")
    host, colon, port = address.rpartition(":")
    if _is_ipv6(host):
        raise ValueError(f"{address!r} is ambiguous: put the IPv6 address in brackets, as in [{host}]:{port}")
    bare = address[1:-1] if address.startswith("[") and address.endswith("]") else address
    if _is_ipv6(bare):
        raise ValueError(f"{address!r} is an address without a port: write [{bare}]:{DEFAULT_PORT}")
    if address and not colon:
        raise ValueError(f"{address!r} has no port: write HOST:PORT, as in {address}:{DEFAULT_PORT}")
    if not (port.isascii() and port.isdigit()):
        raise ValueError(f"{address!r} is not an address: write HOST:PORT, as in {host or 'example'}:{DEFAULT_PORT}")
    if int(port[:9]) > 65535:
        raise ValueError(f"{address!r} is invalid: a port must be at most 65535 (default: {DEFAULT_PORT})")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
        if ":" not in host:
            raise ValueError(f"{address!r} is invalid: the text in brackets is not an IPv6 address")
    elif ":" in host:
        raise ValueError(f"{address!r} is not an address: write HOST:PORT, as in example:{DEFAULT_PORT}")
    if not host:
        raise ValueError(f"{address!r} has no host: write HOST:PORT; 0.0.0.0:{port} listens on every interface")
    if len(host) > _HOST_CHARS_MAX or any(char.isspace() or char in "/?#@[]\\" for char in host):
        raise ValueError(f"{address!r} has no usable host")
    return host, int(port)


def read_address(text: str) -> str:
    """Return the address in ``text``, which may be quoted or a URL such as ``ws://HOST:PORT/``.

    Raises the errors of ``split_address``.
    """
    if not isinstance(text, str):
        raise TypeError(f"an address must be a str, HOST:PORT, not {text!r}")
    address = text.strip(_AROUND)
    scheme, mark, rest = address.partition("://")
    if mark and scheme.lower() in _SCHEMES:
        address = rest.partition("/")[0]
        has_port = ":" in address.rpartition("]")[2]
        if scheme.lower() == "wss" and address and not has_port:
            raise ValueError(
                f"{address!r} has no port, and a node cannot be reached by a path: write HOST:PORT, as in "
                f"{address}:{DEFAULT_PORT} or {address}:443; {PROXY_REMEDY}"
            )
    split_address(address)
    return address


def read_addresses(given: str | Iterable[str]) -> tuple[str, ...]:
    """Return the distinct addresses in a text or in the lines of a file, separated by commas or spaces.

    ``#`` starts a comment. A host without a port gets ``DEFAULT_PORT``. Raises the errors of ``split_address``.
    """
    found: dict[str, None] = {}
    texts = (given,) if isinstance(given, str) else given
    for text in texts:
        if not isinstance(text, str):
            raise TypeError(f"an address must be a str, HOST:PORT, not {text!r}")
        for line in text.splitlines():
            content, _, _ = line.partition("#")
            for word in content.replace(",", " ").split():
                if word.strip(_AROUND):
                    found[read_address(_with_port(word))] = None
    return tuple(found)


def _with_port(word: str) -> str:
    """Add the default port if ``word`` can only be a host. ``fd00::1:80`` gets none, since 80 may be its port."""
    host = word.strip(_AROUND)
    if _NAME.fullmatch(host) and not host.isdigit():
        return join_address(host, DEFAULT_PORT)
    if host.startswith("[") and host.endswith("]") and _is_ipv6(host[1:-1]):
        return join_address(host[1:-1], DEFAULT_PORT)
    if _is_ipv6(host) and not _is_ipv6(host.rpartition(":")[0]):
        return join_address(host, DEFAULT_PORT)
    return word


def read_join(given: object) -> tuple[tuple[str, ...], tuple[object, ...]]:
    """Split the value of ``join`` into addresses and registries. A registry is a URL or an object."""
    texts = []
    registries: list[object] = []
    items = given if isinstance(given, Iterable) and not isinstance(given, str) else (given,)
    for item in items:
        if not isinstance(item, str):
            registries.append(item)
            continue
        for line in item.splitlines():
            head, mark, _ = line.partition("#")
            if mark and re.search(rf"{OTHER_URL.pattern}$", head, re.IGNORECASE):
                # A "#" within a URL, as in a password, does not start a comment.
                head = re.split(r"\s#", line)[0]
            registries += (url.rstrip(f"{_AROUND},") for url in OTHER_URL.findall(head))
            texts.append(OTHER_URL.sub(" ", head))
    return read_addresses(texts), tuple(registries)


def read_advertised(given: str | Iterable[str]) -> tuple[tuple[str, int], ...]:
    """Return the host and port of each ``HOST[:PORT]`` at which others reach a node.

    A missing port is returned as 0. Raises the errors of ``split_address``.
    """
    found = []
    texts = given.replace(",", " ").split() if isinstance(given, str) else given
    for text in texts:
        if isinstance(text, str) and _is_ipv6(text):
            text = f"[{text}]"
        has_port = not isinstance(text, str) or text.isdigit() or ":" in text.rpartition("]")[2]
        host, port = split_address(read_address(text if has_port else f"{text}:0"))
        if host in (ALL_INTERFACES, "0.0.0.0", "::") or not (host.isascii() and host.isprintable()):
            raise ValueError(f"others cannot connect to {text!r}: advertise an address or a name of this machine")
        found.append((host, port))
    return tuple(found)


def join_address(host: str, port: int) -> str:
    """Return ``HOST:PORT``. This is the inverse of ``split_address``."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def host_of(address: str) -> str:
    """Return the host of ``address`` unchecked, with its brackets if it has any."""
    return address.rpartition(":")[0] or address


def is_loopback(address: str) -> bool:
    """Whether ``address`` leads back to the host that dials it."""
    host = host_of(address).strip("[]")
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"


def is_public(peer: tuple[Any, ...] | None) -> bool:
    """Whether ``peer``, a result of ``socket.getpeername``, is outside all private networks."""
    if peer is None:
        return False
    host = ipaddress.ip_address(peer[0])
    return (getattr(host, "ipv4_mapped", None) or host).is_global


def _is_ipv6(text: str) -> bool:
    try:
        return ipaddress.ip_address(text).version == 6
    except ValueError:
        return False


def for_others(addresses: Iterable[str]) -> tuple[str, ...]:
    """Return the addresses without the loopback ones, unless there are no others.

    On another host, a loopback address leads to the dialing node itself, or to a third node with that port. Its
    answer would hide a crash, which is recognised quickly when all addresses of a peer refuse the connection.
    """
    given = tuple(addresses)
    return tuple(address for address in given if not is_loopback(address)) or given
