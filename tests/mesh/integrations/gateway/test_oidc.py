"""Tokens of an OpenID Connect provider, which is a server of this test."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest

pytest.importorskip("jwt", reason="needs gossamer[a2a] or gossamer[mcp]")

import jwt
from aiohttp import web
from aiohttp.test_utils import TestServer
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from gossamer.mesh.extensions.http.admission import Admission, Refused
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.integrations.gateway.http import provider_keys
from gossamer.mesh.integrations.gateway.http.oidc import Oidc
from gossamer.mesh.integrations.gateway.http.provider_keys import (
    AGAIN_S,
    ANSWER_BYTES_MAX,
    REFRESH_S,
    RETRY_S,
    STALE_S,
    TRUST_S,
)

ADA = Caller("ada", "team-a")
KEYS: dict[str, tuple[Any, str]] = {
    "old": (ed25519.Ed25519PrivateKey.generate(), "EdDSA"),
    "new": (ed25519.Ed25519PrivateKey.generate(), "EdDSA"),
    "rsa": (rsa.generate_private_key(65537, 2048), "PS256"),
    "ec": (ec.generate_private_key(ec.SECP256R1()), "ES256"),
}


class Provider:
    """Publishes keys without ``alg``. Its name ends with ``/``, which the gateway's user has left out."""

    callers: Oidc
    url = ""

    def __init__(self) -> None:
        self.published, self.fetches, self.now = ["old"], 0, 0.0
        self.instead: dict[str, Any] | None = None  # the fields of another response
        self.answers = asyncio.Event()
        self.answers.set()

    async def handle(self, request: web.Request) -> web.Response:
        await self.answers.wait()
        if self.instead is not None:
            return web.Response(**self.instead)
        if request.path != "/keys":
            return web.json_response({"issuer": f"{self.url}/", "jwks_uri": f"{self.url}/keys"})
        self.fetches += 1
        keys = [
            {**jwt.get_algorithm_by_name(KEYS[each][1]).to_jwk(KEYS[each][0].public_key(), as_dict=True), "kid": each}
            for each in self.published
        ]
        return web.json_response({"keys": [{"kty": "RSA"}, "damaged", *keys]})

    def headers(self, key: str = "old", *, kid: str | None = "", ahead_s: float = 0, **claims: Any) -> dict[str, str]:
        now = int(time.time() + ahead_s)
        claims = {
            "sub": "ada",
            "iss": f"{self.url}/",
            "aud": "mesh",
            "iat": now,
            "nbf": now,
            "exp": now + 300,
            **claims,
        }
        token = jwt.encode(claims, *KEYS[key], {} if kid is None else {"kid": kid or key})
        return {"authorization": f"Bearer {token}"}

    async def who(self, key: str = "old", **options: Any) -> Caller | None:
        return await self.callers.identify(self.headers(key, **options), {})


@pytest.fixture
async def provider(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Provider]:
    made, app = Provider(), web.Application()
    app.router.add_get("/{path:.*}", made.handle)
    monkeypatch.setattr(provider_keys, "time", SimpleNamespace(monotonic=lambda: made.now))
    monkeypatch.setattr(provider_keys, "STALE_WAIT_S", provider_keys.ANSWER_S)  # also on a slow machine
    async with TestServer(app) as server:
        made.url = f"http://127.0.0.1:{server.port}"
        made.callers = Oidc(made.url, "mesh", namespaces={"ada": "team-a"})
        yield made


async def test_only_valid_tokens_count_and_the_log_says_why(provider: Provider, caplog: Any) -> None:
    provider.published = ["ec", "rsa", "old"]
    for key in provider.published:
        assert await provider.who(key) == await provider.who(key, kid=None) == ADA
    assert await provider.who(ahead_s=20) == await provider.who(iss=provider.url) == ADA
    assert await provider.who(sub="bob") == Caller("bob")
    assert await provider.callers.issuer() == f"{provider.url}/"
    wrong: list[tuple[dict[str, Any], str]] = [
        ({"key": "new", "kid": "old"}, "not signed by a key"),
        ({"ahead_s": -900}, "expired"),
        ({"ahead_s": 900}, "not yet valid"),
        ({"aud": "another"}, "audience 'mesh'"),
        ({"iss": f"{provider.url}/another"}, "the issuer is"),
    ]
    wrong += [({"sub": each}, "names no caller") for each in ("", " ")]
    for options, cause in wrong:
        assert await provider.who(**options) is None
        assert cause in caplog.messages[-1]
    assert (
        await provider.who("new") is await provider.who("new", kid=None) is await provider.who("rsa", kid="ec") is None
    )
    for key, algorithm in (("", "none"), ("s" * 32, "HS256")):
        token = jwt.encode({"sub": "ada", "iss": provider.url, "aud": "mesh"}, key, algorithm, {"kid": "old"})
        assert await provider.callers.identify({"authorization": f"Bearer {token}"}, {}) is None
    assert await provider.callers.identify({}, {}) is None
    assert provider.fetches == 1, "an unknown key is no reason to ask again at once"


async def test_a_claim_without_a_value_names_no_caller(provider: Provider) -> None:
    provider.callers = Oidc(provider.url, "mesh", claim="email")
    for empty in ("", None, False, [], [""], {}):
        assert await provider.who(email=empty) is None
    assert await provider.who(email=0) == Caller("0")


async def test_keys_are_added_and_withdrawn(provider: Provider) -> None:
    assert await provider.who() == ADA
    provider.published, provider.now = ["old", "new"], AGAIN_S
    assert await provider.who("new", kid=None) == ADA
    provider.published, provider.now = ["new"], AGAIN_S + STALE_S
    assert (await provider.who(), await provider.who("new")) == (None, ADA)


async def test_a_slow_provider_delays_only_tokens_with_an_unknown_key(provider: Provider) -> None:
    assert await provider.who() == ADA
    provider.published, provider.now = ["new"], REFRESH_S
    provider.answers.clear()
    waiting = asyncio.gather(provider.who("new"), provider.who("new"))
    assert await asyncio.create_task(provider.who()) == ADA and not waiting.done()
    provider.answers.set()
    assert (await waiting, await provider.who(), provider.fetches) == ([ADA, ADA], None, 2)


async def test_keys_outlast_a_short_outage_but_not_a_long_one(provider: Provider) -> None:
    admission = Admission(provider.callers)
    assert await provider.who() == ADA
    provider.instead, provider.now = {"status": 503}, TRUST_S - AGAIN_S
    assert await provider.who() == ADA
    provider.now = TRUST_S
    with pytest.raises(Refused) as refused:
        await admission.admit(provider.headers(), {})
    assert refused.value.status == 503, "with 401 a client would throw its good token away"
    provider.instead, provider.now = None, TRUST_S + 2 * RETRY_S
    assert await provider.who() == ADA


@pytest.mark.parametrize(
    ("body", "cause"),
    [
        (bytes(ANSWER_BYTES_MAX + 1), f"more than {ANSWER_BYTES_MAX} bytes"),
        (b"<html>", "not a JSON object"),
        (b"[]", "not a JSON object"),
        (b"{}", "must be an https URL"),
    ],
    ids=["endless", "page", "list", "empty"],
)
async def test_what_is_no_provider_is_logged(provider: Provider, body: bytes, cause: str, caplog: Any) -> None:
    provider.instead = {"body": body}
    assert await provider.who() is None
    assert cause in caplog.text


async def test_no_keys_are_fetched_while_the_provider_asks_for_a_pause(provider: Provider) -> None:
    provider.instead = {"status": 429, "headers": {"Retry-After": "120"}}
    for provider.now in (0, 119):
        assert await provider.who() is None
        provider.instead = None
    provider.now = 121
    assert await provider.who() == ADA
