"""Identifies callers by their token, and maps each to a namespace."""

import hashlib
from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

from gossamer.mesh.extensions.http.refusal_log import RefusalLog
from gossamer.mesh.extensions.http.token_file import TOKEN_CHARS_LEAST, Holders, TokenFile

ANYONE = "anyone"  # the name of all clients of a gateway without tokens


@dataclass(frozen=True, slots=True)
class Caller:
    """A client of a gateway. It is not a member of the mesh, and can reach only the agents of ``namespace``."""

    name: str
    namespace: str = "default"


class Callers(Protocol):
    """The interface by which a gateway authenticates requests.

    ``scheme`` is the security scheme that agent cards announce, or "" if clients need no credentials.
    """

    scheme: str

    async def identify(self, headers: Mapping[str, str], scope: Mapping[str, Any]) -> Caller | None:
        """Return the caller that sent this request, or None if it is not authenticated."""


class IssuedTokens(ABC):
    """The base class of ``Callers`` whose tokens come from an authorization server."""

    @property
    @abstractmethod
    def is_available(self) -> bool:
        """Whether tokens can be checked now."""

    @abstractmethod
    async def issuer(self) -> str:
        """Return the URL of the authorization server, as it spells that itself."""


class Anyone:
    """Admits every client that reaches the gateway."""

    scheme = ""

    def __init__(self, namespace: str = "default") -> None:
        self._caller = Caller(ANYONE, namespace)

    async def identify(self, headers: Mapping[str, str], scope: Mapping[str, Any]) -> Caller | None:
        return self._caller


class Tokens:
    """Authenticates callers by the header ``Authorization: Bearer TOKEN``."""

    scheme = "bearer"

    def __init__(self, callers: Mapping[str, Caller]) -> None:
        if short := [each.name for token, each in callers.items() if len(token) < TOKEN_CHARS_LEAST]:
            raise ValueError(
                f"the token of {', '.join(short)} has fewer than {TOKEN_CHARS_LEAST} characters: `gossamer secret` "
                "prints a good one"
            )
        if not callers:
            raise ValueError("there is no token: `gossamer secret > FILE` writes one")
        self._callers = {_digest(token): each for token, each in callers.items()}  # timing reveals nothing of a token
        self._file: TokenFile | None = None
        self._holders: Holders = {}
        self._refusals = RefusalLog()

    async def identify(self, headers: Mapping[str, str], scope: Mapping[str, Any]) -> Caller | None:
        """Return the caller with the token of this request, or None."""
        if not (token := bearer_token(headers)):
            return None
        if self._file is not None and (holders := self._file.current()) is not self._holders:
            self._callers = {_digest(key): Caller(*holder) for key, holder in holders.items()}
            self._holders = holders
        if (caller := self._callers.get(_digest(token))) is None:
            self._refusals.add(f"the bearer token is not known (from {(scope.get('client') or ('?',))[0]})")
        return caller

    @classmethod
    def read(cls, path: Path) -> Tokens:
        """Read tokens from a file, and again when it changes.

        Each line is ``TOKEN``, ``TOKEN NAME``, or ``TOKEN NAME NAMESPACE``. Raises ``ValueError`` for an invalid file,
        and ``OSError`` if it cannot be read.
        """
        file = TokenFile(Path(path))
        tokens = cls({token: Caller(*each) for token, each in file.current().items()})
        tokens._file = file
        return tokens


def token_file_of(callers: Callers) -> TokenFile | None:
    """Return the file from which these callers are read, if there is one."""
    return callers._file if isinstance(callers, Tokens) else None


def bearer_token(headers: Mapping[str, str]) -> str:
    """Return the bearer token of a request, or ""."""
    kind, _, token = headers.get("authorization", "").partition(" ")
    return token.strip() if kind.lower() == "bearer" else ""


def _digest(token: str) -> bytes:
    return hashlib.sha256(token.encode()).digest()
