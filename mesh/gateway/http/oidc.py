"""Identifies callers by tokens of an OpenID Connect provider."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

import aiohttp
import jwt

from mesh.gateway.http.callers import Caller
from mesh.transport.address import is_loopback

ALGORITHMS = [
    "EdDSA",
    "ES256",
    "ES384",
    "ES512",
    "PS256",
    "PS384",
    "PS512",
    "RS256",
    "RS384",
    "RS512",
]  # no shared keys
AGAIN_S = 60.0  # the shortest time between two fetches of the keys: a caller may name keys that do not exist
ANSWER_S = 10.0
ANSWER_BYTES_MAX = 1 << 20

log = logging.getLogger("gossamer.gateway")


class Oidc:
    """Authenticates callers by the tokens of an OpenID Connect provider.

        A2AGateway(node, address, tokens=Oidc("https://login.example.com", "mesh"))

    A token must be issued by ``issuer`` for ``audience``. ``claim`` is the claim that names the caller. ``namespaces``
    maps callers to namespaces; all others use ``default``.
    """

    scheme = "bearer"

    def __init__(
        self, issuer: str, audience: str, *, claim: str = "sub", namespaces: Mapping[str, str] | None = None
    ) -> None:
        url = urlsplit(issuer)
        if url.scheme != "https" and not (url.scheme == "http" and is_loopback(url.netloc)):
            raise ValueError(f"a provider is named by its URL, such as https://login.example.com, not {issuer!r}")
        self.issuer = issuer
        self._issuer, self._audience, self._claim = issuer, audience, claim
        self._namespaces = dict(namespaces or {})
        self._keys: dict[str, Any] = {}
        self._asked_at = -AGAIN_S
        self._asking = asyncio.Lock()

    async def identify(self, headers: Mapping[str, str], scope: Mapping[str, Any]) -> Caller | None:
        """Return the caller that sent this request, or None if its token is invalid or has expired."""
        kind, _, token = headers.get("authorization", "").partition(" ")
        if kind.lower() != "bearer":
            return None
        try:
            key = await self._key(str(jwt.get_unverified_header(token).get("kid", "")))
            if key is None:
                return None
            claims = jwt.decode(
                token, key, algorithms=ALGORITHMS, audience=self._audience, issuer=self._issuer,
                options={"require": ["exp", "iss", "aud", self._claim]},
            )  # fmt: skip
        except jwt.PyJWTError:
            return None
        name = str(claims[self._claim])
        return Caller(name, self._namespaces.get(name, "default"))

    async def _key(self, id: str) -> Any:
        """Return the provider's key with this id, or None."""
        async with self._asking:
            now = asyncio.get_running_loop().time()
            if id not in self._keys and now - self._asked_at >= AGAIN_S:
                self._asked_at = now
                try:
                    self._keys = await self._fetch_keys()
                except (aiohttp.ClientError, TimeoutError, ValueError, KeyError, jwt.PyJWTError) as failed:
                    log.warning("the keys of %s cannot be read: %r", self._issuer, failed)
            return self._keys.get(id)

    async def _fetch_keys(self) -> dict[str, Any]:
        timeout = aiohttp.ClientTimeout(total=ANSWER_S)
        async with aiohttp.ClientSession(timeout=timeout, raise_for_status=True) as http:
            async with http.get(f"{self._issuer.rstrip('/')}/.well-known/openid-configuration") as answer:
                where = (await _read(answer))["jwks_uri"]
            async with http.get(where) as answer:
                found = jwt.PyJWKSet.from_dict(await _read(answer))
        return {each.key_id or "": each for each in found.keys}


async def _read(answer: aiohttp.ClientResponse) -> Any:
    """Decode the JSON body of a response. Raises ``ValueError``."""
    body = bytearray()
    async for chunk in answer.content.iter_any():
        body += chunk
        if len(body) > ANSWER_BYTES_MAX:
            raise ValueError(f"the answer of {answer.url} has more than {ANSWER_BYTES_MAX} bytes")
    return json.loads(body)
