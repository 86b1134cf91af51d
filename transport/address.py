"""Addresses of nodes as text: ``HOST:PORT``, IPv6 in brackets, a link-local scope after ``%``."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable
from typing import Any

from .errors import PROXY_REMEDY

DEFAULT_PORT = 17470  # unassigned by IANA; the next free one is taken when a second node runs on this host
ALL_INTERFACES = "*"  # the host of "every interface, IPv4 and IPv6 on one port"
_SCHEMES = ("ws", "wss", "http", "https", "tcp")  # what a link looks like to other programs
_AROUND = " \t\r\n\"'`\ufeff"  # quotes, and the mark that some editors begin a file with
# A URL of any other scheme. It has commas between its hosts, so it ends at a space, or at a comma before a scheme.
_SCHEME = r"[a-z][a-z0-9+.-]*://"
OTHER_URL = re.compile(rf"(?<![\w+.-])(?!(?:{'|'.join(_SCHEMES)})://){_SCHEME}(?:(?!,{_SCHEME})\S)*", re.IGNORECASE)
_NAME = re.compile(r"[\w-]{1,63}(\.[\w-]{1,63})*\.?")  # of a host, or an IPv4 address
_HOST_CHARS_MAX = 255  # a DNS name's limit; also keeps an address inside ``mesh.base.messages.Contact``


def split_address(address: str) -> tuple[str, int]:
    """Host and port of ``address``; the host without its brackets. Raises ``ValueError`` that says what is wrong."""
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
        raise ValueError(f"{address!r} is invalid: a port is at most 65535, and gossamer's default is {DEFAULT_PORT}")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
        if ":" not in host:
            raise ValueError(f"{address!r} is invalid: the text in brackets is not an IPv6 address")
    elif ":" in host:
        raise ValueError(f"{address!r} is not an address: write HOST:PORT, as in example:{DEFAULT_PORT}")
    if not host:
        raise ValueError(f"{address!r} has no host: write HOST:PORT; 0.0.0.0:{port} listens on every interface")
    if len(host) > _HOST_CHARS_MAX or any(c.isspace() or c in "/?#@[]\\" for c in host):
        raise ValueError(f"{address!r} has no usable host")
    return host, int(port)


def read_address(text: str) -> str:
    """One address as people write it: in quotes, or as the URL of the node (``ws://HOST:PORT/``). Raises what
    ``split_address`` raises."""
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
    """All addresses in a text, or in the lines of a file, with commas or spaces between them; what follows a ``#`` is a
    comment. A host without a port gets ``DEFAULT_PORT``. Raises what ``split_address`` raises."""
    found: dict[str, None] = {}
    for each in (given,) if isinstance(given, str) else given:
        if not isinstance(each, str):
            raise TypeError(f"an address must be a str, HOST:PORT, not {each!r}")
        for line in each.splitlines():
            words = line.partition("#")[0].replace(",", " ").split()
            found.update({read_address(_with_port(word)): None for word in words if word.strip(_AROUND)})
    return tuple(found)


def _with_port(word: str) -> str:
    """``word`` with the default port, if it can only be a host. The end of ``fd00::1:80`` may be a port."""
    host = word.strip(_AROUND)
    if _NAME.fullmatch(host) and not host.isdigit():
        return join_address(host, DEFAULT_PORT)
    if host.startswith("[") and host.endswith("]") and _is_ipv6(host[1:-1]):
        return join_address(host[1:-1], DEFAULT_PORT)
    if _is_ipv6(host) and not _is_ipv6(host.rpartition(":")[0]):
        return join_address(host, DEFAULT_PORT)
    return word


def read_join(given: object) -> tuple[tuple[str, ...], tuple[object, ...]]:
    """The addresses in ``given``, as ``read_addresses`` finds them, and its registries: URLs and objects."""
    texts, registries = [], list[object]()
    for each in given if isinstance(given, Iterable) and not isinstance(given, str) else (given,):
        if not isinstance(each, str):
            registries.append(each)
            continue
        for line in each.splitlines():
            head, mark, _ = line.partition("#")
            if mark and re.search(rf"{OTHER_URL.pattern}$", head, re.IGNORECASE):  # such as in a password
                head = re.split(r"\s#", line)[0]
            registries += (url.rstrip(f"{_AROUND},") for url in OTHER_URL.findall(head))
            texts.append(OTHER_URL.sub(" ", head))
    return read_addresses(texts), tuple(registries)


def read_advertised(given: str | Iterable[str]) -> tuple[tuple[str, int], ...]:
    """Host and port of each ``HOST[:PORT]`` at which others reach a node. The port is 0 where it is left out. Raises
    what ``split_address`` raises."""
    found = []
    for text in given.replace(",", " ").split() if isinstance(given, str) else given:
        if isinstance(text, str) and _is_ipv6(text):
            text = f"[{text}]"
        has_port = not isinstance(text, str) or text.isdigit() or ":" in text.rpartition("]")[2]
        host, port = split_address(read_address(text if has_port else f"{text}:0"))
        if host in (ALL_INTERFACES, "0.0.0.0", "::") or not (host.isascii() and host.isprintable()):
            raise ValueError(f"others cannot connect to {text!r}: advertise an address or a name of this machine")
        found.append((host, port))
    return tuple(found)


def join_address(host: str, port: int) -> str:
    """The text form; the inverse of ``split_address``."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def host_of(address: str) -> str:
    """The host in the text form, as it is written there."""
    return address.rpartition(":")[0] or address


def is_loopback(address: str) -> bool:
    """Whether it leads to the very host on which it is dialled."""
    host = host_of(address).strip("[]")
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"


def is_public(peer: tuple[Any, ...] | None) -> bool:
    """Whether a socket's other end, as the socket names it, is outside of all private networks."""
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
    """The addresses that mean the same host wherever they are dialled: no loopback, unless there is nothing else.

    Dialled elsewhere, a loopback address leads to the dialler itself, or to a third node on its port; and a peer
    whose addresses do not all refuse is not known to be gone.
    """
    given = tuple(addresses)
    return tuple(each for each in given if not is_loopback(each)) or given
