"""The keys of a mesh, derived from its name and secret.

The tag is public, and distinguishes the meshes on a LAN. The mesh id depends on the secret, and is signed with every
frame. So a frame from an open mesh, or from one with another secret, fails verification.
"""

import base64
import codecs
import functools
import hashlib
import re
import unicodedata
from collections.abc import Callable
from contextlib import suppress

import nacl.pwhash.argon2id

from gossamer.crdt.core.decoding import BOM, InvalidText, decode_text
from gossamer.transport.identity import Mesh

type Stretch = Callable[[bytes, bytes], bytes]  # (secret, 16 bytes of salt) -> 32 bytes

NAME_BYTES_MAX = 64
SECRET_BYTES_MAX = 1024
SECRET_BITS = 128
# Two passes over 32 MiB exceed OWASP's minimum for argon2id (19 MiB), and take 33 ms on the reference machine.
# libsodium's INTERACTIVE (64 MiB) takes 63 ms. All nodes must agree, so these are constants of the protocol.
STRETCH_PASSES = 2
STRETCH_BYTES = 32 << 20

_GENERATED = re.compile(r"[a-z2-7]{25}[aeimquy4]")  # 128 bits in base32
_GROUPED = re.compile(r"(\w{5}[-\u2010-\u2015\u2212]){5}\w")  # editors may turn a hyphen into another dash
_RANDOM = re.compile(r"[2-7][a-z]+[2-7]")  # digits among the letters distinguish random text from a phrase


def argon2id(secret: bytes, salt: bytes) -> bytes:
    """Derive 32 bytes from ``secret``, slowly, so that guessing it is expensive (RFC 9106)."""
    return nacl.pwhash.argon2id.kdf(32, secret, salt, opslimit=STRETCH_PASSES, memlimit=STRETCH_BYTES)


def admission(name: str, *, secret: str | bytes | None, open: bool, stretch: Stretch = argon2id) -> Mesh:
    """Derive the keys of the mesh ``name``, which either requires ``secret`` or is ``open``.

    ``spelled`` normalises the secret. The slow derivation is cached for each name and secret. Raises ``ValueError``
    unless exactly one of ``secret`` and ``open`` is given, or if the name or the secret is invalid.
    """
    if not 0 < len(name.encode()) <= NAME_BYTES_MAX or not name.isprintable():
        raise ValueError(f"a mesh name must have 1 to {NAME_BYTES_MAX} bytes, all printable")
    if (secret is None) == (not open):
        raise ValueError("a mesh needs a secret, or open=True, and not both")
    if secret is None:
        return Mesh(name, _tag(name), _derive(b"open", name.encode())[:16], None)
    raw = spelled(secret)
    if not 0 < len(raw) <= SECRET_BYTES_MAX:
        raise ValueError(f"a secret must have 1 to {SECRET_BYTES_MAX} bytes; `gossamer secret` generates one")
    return _with_secret(name, raw, stretch)


@functools.lru_cache(maxsize=64)
def _with_secret(name: str, secret: bytes, stretch: Stretch) -> Mesh:
    key = stretch(secret, _derive(b"salt", name.encode())[:16])
    return Mesh(name, _tag(name), _derive(b"mesh id", key)[:16], _derive(b"proof key", key))


def _tag(name: str) -> bytes:
    return _derive(b"tag", name.encode())[:8]


def _derive(label: bytes, material: bytes) -> bytes:
    return hashlib.blake2b(bytes((len(label),)) + label + material, digest_size=32, person=b"gossamer-mesh").digest()


def text_of(raw: bytes) -> str:
    """Decode a secret: UTF-16 if it has that byte order mark, and UTF-8 otherwise. Raises ``InvalidText``.

    The key of a mesh is derived from the result, so this rule is a constant of the protocol. It names the encoding,
    because detection would take random bytes with a zero among them for UTF-16, and so change their key.
    """
    if raw.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return decode_text(raw, "utf-16", keep_bom=True)
    return decode_text(raw, "utf-8", keep_bom=True).removeprefix(BOM)  # a second mark is a part of the secret


def undo_code_page(text: str) -> str:
    """Repair text that ``Path.read_text()`` on Windows has decoded by a code page, despite its byte order mark."""
    if not text[:1].isascii():
        for page in range(1250, 1259):
            with suppress(UnicodeError):
                raw = text.encode(f"cp{page}")
                if raw.startswith(codecs.BOM_UTF8):
                    return text_of(raw)
                if raw.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) and 0 in raw:
                    return text_of(raw + b"\n" * (len(raw) % 2))  # ``strip`` may have taken half of a line end
    return text


def spelled(secret: str | bytes) -> bytes:
    """Normalise a secret, so that it is the same however it was typed or saved.

    Surrounding white space, the encoding and a byte order mark are always ignored. In a secret from ``new_secret``, so
    are case, dashes, quotes, invisible characters and a leading name such as ``SECRET=``. Any other phrase, and bytes
    that are not text, are otherwise left unchanged.
    """
    if isinstance(secret, str):
        text = undo_code_page(secret).removeprefix(BOM)
    else:
        try:
            text = text_of(secret)
        except InvalidText:
            return secret.strip()
    typed = re.split("[=:]", unicodedata.normalize("NFKC", text).lower())[-1]
    letters = re.sub(r"[\W_]", "", typed)
    if _GENERATED.fullmatch(letters) and (_GROUPED.search(typed) or _RANDOM.search(letters)):
        return _in_groups(letters).encode()
    return text.encode().strip()


def new_secret(entropy: Callable[[int], bytes]) -> str:
    """Generate a secret from 128 bits of ``entropy``, in groups that are easy to read aloud."""
    # Without its dashes, one secret in 25 would look like a phrase to ``spelled``. Draw those again.
    for _ in range(4):
        text = base64.b32encode(entropy(SECRET_BITS // 8)).decode("ascii").rstrip("=").lower()
        if _RANDOM.search(text):
            break
    return _in_groups(text)


def _in_groups(letters: str) -> str:
    return "-".join(letters[at : at + 5] for at in range(0, len(letters), 5))
