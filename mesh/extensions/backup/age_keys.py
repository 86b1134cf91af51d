"""Reads the keys of encrypted backups. In age, a public key is a *recipient*, and a private one an *identity*.

No error quotes a key, since a private one may have been given by mistake. All functions raise ``BackupError``.
"""

import os
import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

from gossamer.mesh.base.errors import BackupError

IDENTITY_PREFIX = "AGE-SECRET-KEY-"
IDENTITY = re.compile(IDENTITY_PREFIX + "1[0-9A-Z]{58}")
IDENTITY_BYTES_MAX = 1 << 20
NOT_VISIBLE = re.compile(rb"[^!-~]")


def load_pyrage() -> Any:
    try:
        import pyrage
    except ImportError:
        raise BackupError(
            "encrypted backups require the age extra. Install it: pip install '.[age]' in the gossamer checkout"
        ) from None
    return pyrage


def parse_recipients(given: str | Iterable[str]) -> list[Any]:
    """Parse one or more public keys. An empty list is an error, so that a missing setting gives no plain backup."""
    pyrage = load_pyrage()
    keys = [given] if isinstance(given, str) or not isinstance(given, Iterable) else list(given)
    remedy = "Give a public key, which begins with age1. `age-keygen -y FILE` prints that of an identity file"
    if not keys:
        raise BackupError(f"encrypt_to has no recipient. {remedy}")
    recipients = []
    for number, key in enumerate(keys, 1):
        text = str(key).lstrip("\ufeff").strip()
        try:
            recipients.append(pyrage.x25519.Recipient.from_str(text))
        except pyrage.RecipientError:
            problem = "a private key" if IDENTITY_PREFIX in text.upper() else "not a valid X25519 key of age"
            raise BackupError(
                f"recipient {number} of --encrypt-to (in Python, encrypt_to=) is {problem}. {remedy}"
            ) from None
    return recipients


def read_identities(given: str | os.PathLike[str]) -> list[Any]:
    """Return the private keys in an identity file. ``given`` is its path or its content."""
    text = str(given)
    if IDENTITY_PREFIX in text.upper() and not os.path.exists(text):  # noqa: PTH110 - any text, any length
        return _parse_identities(text.encode(errors="replace"), "the given identity")
    try:
        with Path(given).expanduser().open("rb") as file:
            content = file.read(IDENTITY_BYTES_MAX)
    except OSError as failed:
        raise BackupError(
            f"cannot read the identity file {given}: {failed.strerror}. Give the file that age-keygen wrote"
        ) from None
    return _parse_identities(content, f"the identity file {given}")


def _parse_identities(content: bytes, source: str) -> list[Any]:
    pyrage = load_pyrage()
    # A key is ASCII, with a fixed length and a checksum. So it is safe to ignore all else: byte order marks, the zeros
    # of UTF-16, comments in any encoding, and the spaces and line breaks of a key that was typed from paper.
    text = NOT_VISIBLE.sub(b"", content).decode().upper()
    identities = []
    for key in IDENTITY.findall(text):
        with suppress(pyrage.IdentityError):
            identities.append(pyrage.x25519.Identity.from_str(key))
    if identities:
        return identities
    if IDENTITY_PREFIX + "1" in text:
        raise BackupError(f"{source} has an incomplete or mistyped private key. Copy it again")
    raise BackupError(
        f"{source} has no private key that begins with {IDENTITY_PREFIX}1. Give the file that age-keygen wrote. "
        "For another kind of key, or one with a passphrase, first decrypt the backup with `age --decrypt`"
    )
