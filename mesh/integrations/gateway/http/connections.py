"""How outgoing HTTP connects: with the machine's proxy and certificates, and to the first address that answers."""

import asyncio
import functools
import os
import ssl
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from itertools import chain, zip_longest
from types import ModuleType
from typing import Any, TypeAlias
from urllib.parse import urlsplit
from urllib.request import getproxies, proxy_bypass

from gossamer.transport.address import is_loopback, join_address
from gossamer.transport.tasks import cancel_and_wait, resolve_if_pending

Trace: TypeAlias = Callable[[str, dict[str, Any]], Awaitable[None]]  # the request extension "trace" of httpx

ATTEMPT_DELAY_S = 0.25  # before the next address is tried as well; RFC 8305 recommends this


def proxy_for(url: str) -> str | None:
    """Return the HTTP proxy that the machine's settings name for ``url``, or None to connect directly.

    The HTTP libraries would also send requests for loopback there, which the proxy could read and not deliver.
    """
    parts = urlsplit(url)
    host = parts.hostname or ""
    proxies = getproxies()
    proxy = proxies.get(parts.scheme) or proxies.get("all")
    if not proxy or is_loopback(join_address(host, 0)):
        return None
    if proxy_bypass(parts.netloc.rpartition("@")[2]) or _is_in_network(host, proxies.get("no", "")):
        return None
    if "://" not in proxy:
        return f"http://{proxy}"
    return proxy if proxy.lower().startswith(("http://", "https://")) else None


def _is_in_network(host: str, no_proxy: str) -> bool:
    """Whether ``no_proxy`` has a network such as 10.0.0.0/8 with ``host``. The standard library only compares names."""
    for entry in no_proxy.split(","):
        with suppress(ValueError):
            if ip_address(host) in ip_network(entry.strip(), strict=False):
                return True
    return False


def authorities(http: ModuleType | None = None) -> ssl.SSLContext:
    """Return a context that trusts the machine's certificate authorities, and those that ``http`` comes with."""
    return _load_authorities(http, os.environ.get("SSL_CERT_FILE"), os.environ.get("SSL_CERT_DIR"))


@functools.lru_cache(8)
def _load_authorities(http: ModuleType | None, *_settings: str | None) -> ssl.SSLContext:
    """Loading blocks the event loop, so it happens once for each value of the variables that OpenSSL reads."""
    if http is None:
        return ssl.create_default_context()
    context: ssl.SSLContext = http.create_ssl_context(trust_env=False)
    context.load_default_certs()
    return context


async def race(addresses: Sequence[str], send: Callable[[str, Trace], Coroutine[Any, Any, Any]]) -> Any:
    """Return the response from the first of ``addresses`` that accepts a connection (Happy Eyeballs, RFC 8305).

    ``send`` makes the request to one address. Only one attempt gets to send it. If none connects, this raises the
    error of the first.
    """
    winner: asyncio.Future[asyncio.Task[Any]] = asyncio.get_running_loop().create_future()

    async def trace(event: str, _: dict[str, Any]) -> None:
        is_sending = event.endswith("send_request_headers.started")
        if is_sending or event.endswith("connect_tcp.complete"):
            resolve_if_pending(winner, asyncio.current_task())
        if is_sending and winner.result() is not asyncio.current_task():
            raise asyncio.CancelledError

    waiting = _interleaved(addresses)
    attempts: list[asyncio.Task[Any]] = []
    try:
        while not winner.done():
            if waiting:
                attempts.append(asyncio.create_task(send(waiting.pop(0), trace)))
            running: list[asyncio.Future[Any]] = [attempt for attempt in attempts if not attempt.done()]
            if not running:
                return attempts[0].result()
            delay_s = ATTEMPT_DELAY_S if waiting else None
            await asyncio.wait([winner, *running], timeout=delay_s, return_when=asyncio.FIRST_COMPLETED)
        await cancel_and_wait(attempt for attempt in attempts if attempt is not winner.result())
        return await winner.result()
    finally:
        await cancel_and_wait(attempts)


def _interleaved(addresses: Sequence[str]) -> list[str]:
    """Alternate between IPv6 and IPv4, beginning as the resolver does, since a whole family may be broken."""
    families: dict[bool, list[str]] = {}
    for address in dict.fromkeys(addresses):
        families.setdefault(":" in address, []).append(address)
    return [address for address in chain.from_iterable(zip_longest(*families.values())) if address is not None]
