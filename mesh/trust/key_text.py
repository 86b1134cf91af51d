"""Encodes a secret key and its signed statements as one line of text, for invitations and administrators' keys."""

import base64
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated

import msgspec
from msgspec import Meta

from gossamer.transport.identity import KEY_BYTES, fingerprint
from gossamer.transport.mesh_keys import undo_code_page

TEXT_CHARS_MAX = 8192
_CHECK_BYTES = 4

_SEED = Annotated[bytes, Meta(min_length=KEY_BYTES, max_length=KEY_BYTES)]
_CHAIN = Annotated[tuple[bytes, ...], Meta(min_length=1, max_length=3)]
_decode = msgspec.msgpack.Decoder(tuple[_SEED, _CHAIN]).decode


def to_text(prefix: str, seed: bytes, chain: Sequence[bytes]) -> str:
    """Return ``prefix`` followed by Base32, which needs no quotes in a shell, a URL or a file of settings."""
    body = msgspec.msgpack.encode((seed, chain))
    return prefix + base64.b32encode(body + fingerprint(body)[:_CHECK_BYTES]).decode().rstrip("=").lower()


def from_text(prefix: str, text: str) -> tuple[bytes, tuple[bytes, ...]]:
    """Return the seed and the statements in ``text``.

    It ignores case, quotes, line breaks, comments and surrounding text. Raises ``ValueError``, whose message never
    quotes the text, since that is a secret.
    """
    _, found, rest = re.sub(r"#.*", "", undo_code_page(text)[:TEXT_CHARS_MAX]).lower().partition(prefix)
    if not found:
        raise ValueError(f"it does not begin with {prefix!r}")
    if prefix in rest:
        raise ValueError("it holds several keys or invitations, and must hold only one")
    letters = ""
    for word in re.findall(r"[^\W_]+", rest):  # the checksum shows with which word it ends
        letters += word
        with suppress(msgspec.MsgspecError, ValueError):
            seed, chain = _decode(base64.b32decode(letters.upper() + "=" * (-len(letters) % 8))[:-_CHECK_BYTES])
            if to_text("", seed, chain) == letters:
                return seed, chain
    raise ValueError("it is incomplete or was altered")
