"""Fetches and caches the signing keys (JWKS) of an OpenID Connect provider, and limits how long they are trusted."""

import asyncio
import json
import math
import time
from random import Random
from typing import Any
from urllib.parse import urlsplit

import aiohttp

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.integrations.gateway.http.connections import authorities, proxy_for
from gossamer.mesh.integrations.gateway.http.retry_after import asked_pause_s
from gossamer.transport.address import is_loopback
from gossamer.transport.backoff import Backoff
from gossamer.transport.tasks import start_later

REFRESH_S = 60.0  # older keys are fetched again, in the background
STALE_S = 300.0  # with older keys, as after a quiet time, a request waits ``STALE_WAIT_S`` for that fetch
STALE_WAIT_S = 1.0
TRUST_S = 3600.0  # older keys are void, also if the provider is down
AGAIN_S = 10.0  # the shortest time between two fetches: a caller may name keys that do not exist
RETRY_S = 1.0  # the same after a failed fetch; it doubles up to ``AGAIN_S``
ANSWER_S = 10.0
ANSWER_BYTES_MAX = 1 << 20

log = escaping_logger("gossamer.gateway")

Key = dict[str, Any]  # a JSON Web Key (RFC 7517)


class ProviderKeys:
    """A cache of the keys of ``issuer``. One fetch runs at a time, and only requests that need it wait for it.

    ``issuer`` takes the provider's own spelling once that is known. ``problem`` is why the last fetch failed, or "".
    """

    def __init__(self, issuer: str) -> None:
        self.issuer = issuer
        self.problem = ""
        self._keys: list[Key] = []
        self._fetched_at = self._next_at = -math.inf
        self._backoff = Backoff(RETRY_S, AGAIN_S, Random())
        self._fetching: asyncio.Task[None] | None = None

    @property
    def trusted(self) -> list[Key]:
        """The keys that are trusted now."""
        return self._keys if time.monotonic() - self._fetched_at < TRUST_S else []

    async def current(self) -> list[Key]:
        """Return the trusted keys, and renew them if they are old."""
        age = time.monotonic() - self._fetched_at
        if age >= REFRESH_S:
            await self.refresh(STALE_WAIT_S if age >= STALE_S and not self.problem else 0.0)
        return self.trusted

    async def refresh(self, wait_s: float = ANSWER_S) -> None:
        """Fetch the keys unless that was just done, and wait at most ``wait_s`` for it."""
        if (self._fetching is None or self._fetching.done()) and time.monotonic() >= self._next_at:
            self._fetching = start_later(self._renew(), "provider keys")
        if wait_s and self._fetching is not None and not self._fetching.done():
            await asyncio.wait([self._fetching], timeout=wait_s)

    async def _renew(self) -> None:
        try:
            async with asyncio.timeout(ANSWER_S):
                self._keys = await self._fetch()
        except (aiohttp.ClientError, OSError, ValueError, RecursionError) as failed:
            problem = str(failed) or f"the provider did not answer in {ANSWER_S:g} s"
            if isinstance(failed, aiohttp.ClientHttpProxyError):  # its text has the password of the proxy
                problem = f"the proxy answers with HTTP {failed.status}"
            elif isinstance(failed, aiohttp.InvalidURL):
                problem = "the URL of the provider or of the proxy is invalid"
            if problem != self.problem:
                log.warning("the keys of %s cannot be read: %r", self.issuer, problem)
            self.problem = problem
            pause_s = self._backoff.next_s()
            if isinstance(failed, aiohttp.ClientResponseError):
                pause_s = max(pause_s, asked_pause_s(failed.status, failed.headers or {}) or 0.0)
            self._next_at = time.monotonic() + pause_s
        else:
            self._fetched_at = time.monotonic()
            self.problem = ""
            self._next_at = self._fetched_at + AGAIN_S
            self._backoff.reset()

    async def _fetch(self) -> list[Key]:
        async with aiohttp.ClientSession(raise_for_status=True) as http:
            described = await _get(http, f"{self.issuer.rstrip('/')}/.well-known/openid-configuration")
            if is_same_issuer(described.get("issuer"), self.issuer):
                self.issuer = described["issuer"]
            if not is_protected(where := str(described.get("jwks_uri"))):
                raise ValueError(f"the provider's jwks_uri must be an https URL, got {where:.200}")
            keys = (await _get(http, where)).get("keys")
        if not isinstance(keys, list):
            raise ValueError(f"{where:.200} has no list of keys")
        return [each for each in keys if isinstance(each, dict) and each.get("use", "sig") == "sig"]


def is_same_issuer(one: object, other: str) -> bool:
    """Whether both name one provider. Some providers end their name with ``/``, which people leave out."""
    return isinstance(one, str) and one.rstrip("/") == other.rstrip("/")


def is_protected(url: str) -> bool:
    """Whether responses from ``url`` are safe from tampering by other machines."""
    parts = urlsplit(url)
    return parts.scheme == "https" or (parts.scheme == "http" and is_loopback(parts.netloc))


async def _get(http: aiohttp.ClientSession, url: str) -> dict[str, Any]:
    """Fetch a JSON object. Raises ``ValueError`` and ``aiohttp.ClientError``."""
    body = bytearray()
    async with http.get(url, proxy=proxy_for(url), ssl=authorities()) as answer:
        async for chunk in answer.content.iter_any():
            body += chunk
            if len(body) > ANSWER_BYTES_MAX:
                raise ValueError(f"the response from {url} has more than {ANSWER_BYTES_MAX} bytes")
    try:
        found = json.loads(body)
    except ValueError:
        found = None
    if not isinstance(found, dict):
        raise ValueError(f"the response from {url} is not a JSON object")
    return found
