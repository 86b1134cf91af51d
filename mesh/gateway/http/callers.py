"""Identifies callers by their token, and maps each to a namespace."""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

TOKEN_CHARS_LEAST = 16  # a shorter one can be guessed
FILE_BYTES_MAX = 1 << 20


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


class Anyone:
    """Admits every client that reaches the gateway."""

    scheme = ""

    def __init__(self, namespace: str = "default") -> None:
        self._caller = Caller("anyone", namespace)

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
        self._callers = {_digest(token): each for token, each in callers.items()}

    async def identify(self, headers: Mapping[str, str], scope: Mapping[str, Any]) -> Caller | None:
        """Return the caller with the token of this request, or None."""
        kind, _, token = headers.get("authorization", "").partition(" ")
        given = _digest(token.strip())
        found = None
        for digest, caller in self._callers.items():  # no early exit, so that the timing reveals nothing
            if hmac.compare_digest(digest, given):
                found = caller
        return found if kind.lower() == "bearer" else None

    @classmethod
    def read(cls, path: Path) -> Tokens:
        """Read tokens from a file. Each line is ``TOKEN``, ``TOKEN NAME``, or ``TOKEN NAME NAMESPACE``.

        Raises ``ValueError`` for an invalid file, and ``OSError`` if it cannot be read.
        """
        with path.open("rb") as file:
            raw = file.read(FILE_BYTES_MAX + 1)
        if len(raw) > FILE_BYTES_MAX:
            raise ValueError(f"{path} has more than {FILE_BYTES_MAX} bytes: is it the right file?")
        return cls(dict(_lines(raw.decode().splitlines(), path)))


def _lines(lines: Iterable[str], path: Path) -> Iterable[tuple[str, Caller]]:
    for number, line in enumerate(lines, 1):
        words = line.partition("#")[0].split()
        if len(words) > 3:
            raise ValueError(f"{path}, line {number}: write TOKEN NAME NAMESPACE, the last two if needed")
        if words:
            token, name, namespace = (*words, *(f"caller-{number}", "default")[len(words) - 1 :])
            yield token, Caller(name, namespace)


def _digest(token: str) -> bytes:
    return hashlib.sha256(token.encode()).digest()
