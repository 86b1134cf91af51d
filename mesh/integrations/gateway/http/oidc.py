"""Identifies callers by tokens of an OpenID Connect provider."""

from collections.abc import Mapping
from typing import Any

import jwt

from gossamer.mesh.extensions.http.callers import Caller, IssuedTokens, bearer_token
from gossamer.mesh.extensions.http.refusal_log import RefusalLog
from gossamer.mesh.integrations.gateway.http.provider_keys import Key, ProviderKeys, is_protected, is_same_issuer

ALGORITHMS = ("EdDSA", *(f"{kind}{bits}" for kind in ("ES", "PS", "RS") for bits in (256, 384, 512)))  # no shared keys
LEEWAY_S = 30.0  # how far the provider's clock may differ from this machine's
TRIED_MAX = 16  # keys that are tried for one token; further ones are not


class Oidc(IssuedTokens):
    """Authenticates callers by the tokens of an OpenID Connect provider.

        A2AGateway(node, address, tokens=Oidc("https://login.example.com", "mesh"))

    A token must be issued by ``issuer`` for ``audience``. ``claim`` is the claim that names the caller. ``namespaces``
    maps callers to namespaces; all others use ``default``. The log has the reason why a token is refused.

    Clocks may differ by 30 s. The provider's keys are fetched again when they are a minute old, or when a token has an
    unknown key. While the provider is down they stay valid for an hour, and then callers get status 503. Clients find
    the provider at ``/.well-known/oauth-protected-resource`` (RFC 9728).

    Internal: ``is_available``, ``issuer``.
    """

    scheme = "bearer"

    def __init__(
        self, issuer: str, audience: str, *, claim: str = "sub", namespaces: Mapping[str, str] | None = None
    ) -> None:
        if not is_protected(issuer):
            raise ValueError(f"the provider must be a URL such as https://login.example.com, got {issuer!r}")
        self._audience = audience
        self._claim = claim
        self._namespaces = dict(namespaces or {})
        self._keys = ProviderKeys(issuer)
        self._refusals = RefusalLog()

    @property
    def is_available(self) -> bool:
        return bool(self._keys.trusted) or not self._keys.problem

    async def issuer(self) -> str:
        await self._keys.current()
        return self._keys.issuer

    async def identify(self, headers: Mapping[str, str], scope: Mapping[str, Any]) -> Caller | None:
        """Return the caller that sent this request, or None if its token is invalid or has expired."""
        if not (token := bearer_token(headers)):
            return None
        try:
            name = self._name_in(await self._claims(token))
        except jwt.InvalidAudienceError:
            self._refusals.add(f"the token is not for the audience {self._audience!r}")
        except (jwt.ExpiredSignatureError, jwt.ImmatureSignatureError) as wrong:
            self._refusals.add(f"the token is not valid now, by the clock of this machine: {wrong}")
        except jwt.PyJWTError as wrong:
            self._refusals.add(f"the token is invalid: {wrong}")
        else:
            return Caller(name, self._namespaces.get(name, "default"))
        return None

    def _name_in(self, claims: Mapping[str, Any]) -> str:
        """Return the caller's name. Raises ``jwt.PyJWTError`` for a value that all unnamed users would share."""
        value = claims[self._claim]
        if isinstance(value, bool) or not str(value).strip("[]{}' \t\r\n"):
            raise jwt.InvalidTokenError(f"the claim {self._claim!r} is {value!r:.20}, which names no caller")
        return str(value)

    async def _claims(self, token: str) -> dict[str, Any]:
        """Return the claims of a valid token. Raises ``jwt.PyJWTError``."""
        header = jwt.get_unverified_header(token)
        if header.get("alg") not in ALGORITHMS:
            raise jwt.InvalidAlgorithmError(f"the algorithm {header.get('alg')!r:.20} is not accepted")
        keys = await self._keys.current()
        claims = self._verified(token, header, keys)
        if claims is None:  # the provider may have a new key
            await self._keys.refresh()
            claims = None if self._keys.trusted is keys else self._verified(token, header, self._keys.trusted)
        if claims is None:
            why = f", whose keys cannot be read: {self._keys.problem}" if self._keys.problem else ""
            raise jwt.InvalidSignatureError(f"the token is not signed by a key of {self._keys.issuer}{why}")
        if not is_same_issuer(claims["iss"], self._keys.issuer):
            raise jwt.InvalidIssuerError(f"the issuer is {claims['iss']!r:.100}, not {self._keys.issuer!r}")
        return claims

    def _verified(self, token: str, header: Mapping[str, Any], keys: list[Key]) -> dict[str, Any] | None:
        """Return the claims, or None if none of ``keys`` has signed the token. ``kid`` and ``alg`` are optional."""
        id = header.get("kid")
        algorithm = header["alg"]
        fitting = [
            each for each in keys if id in (None, each.get("kid", id)) and each.get("alg", algorithm) == algorithm
        ]
        for each in fitting[:TRIED_MAX]:
            try:
                claims: dict[str, Any] = jwt.decode(
                    token, jwt.PyJWK(each, algorithm), algorithms=[algorithm], audience=self._audience,
                    leeway=LEEWAY_S, options={"require": ["exp", "iss", "aud", self._claim]},
                )  # fmt: skip
            except jwt.InvalidSignatureError, jwt.InvalidKeyError, jwt.PyJWKError, ValueError, TypeError:
                continue  # another key, one of another type, or a damaged one
            return claims
        return None
