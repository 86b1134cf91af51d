"""Splits large data into chunks, and compresses those that become smaller."""

import base64
import re
import zlib
from hashlib import blake2b
from random import Random

from gossamer.transport.packing import PAYS, is_worth

CHUNK_BYTES = (160 << 10) - 64  # data per chunk; with its marker it is the largest entry
SMALL_BYTES = 16 << 10  # data up to this size is compressed on the loop, and travels without flow control
# The markers in front of a part.
PLAIN = b"\0"
PACKED = b"\1"
HASH_BYTES = 20
PREFIX = "blob-"
TOKEN_BYTES = 10  # of the random part of a reference
_TOKEN = re.compile("[a-z2-7]{16}")


class Fingerprint:
    """The content hash that names a blob, computed incrementally."""

    def __init__(self) -> None:
        self._hash = blake2b(digest_size=HASH_BYTES, person=b"gossamer blob")
        self.size = 0

    def add(self, data: bytes) -> None:
        self._hash.update(data)
        self.size += len(data)

    @property
    def parts(self) -> int:
        """The number of parts in which the data is stored, at least one."""
        return max(1, -(-self.size // CHUNK_BYTES))

    def __str__(self) -> str:
        return PREFIX + base64.b32encode(self._hash.digest()).decode().lower()


def is_name(text: str) -> bool:
    rest = text.removeprefix(PREFIX)
    return rest != text and len(rest) == HASH_BYTES * 8 // 5 and rest.isascii() and rest.isalnum() and rest.islower()


def new_token(rng: Random) -> str:
    """Return the part of a reference that tells its put from others of the same data."""
    return base64.b32encode(rng.randbytes(TOKEN_BYTES)).decode().lower()


def reference(name: str, token: str) -> str:
    return f"{name}-{token}" if token else name


def split_reference(text: str) -> tuple[str, str]:
    """Return the hash and the token, which is empty for a bare hash."""
    name, _, token = text.rpartition("-")
    return (name, token) if _TOKEN.fullmatch(token) else (text, "")


def pack(data: bytes) -> bytes:
    """Encode a part for storage, compressed if that is worthwhile."""
    if is_worth(data):
        packed = zlib.compress(data, 1)
        if len(packed) < len(data) * PAYS:
            return PACKED + packed
    return PLAIN + data


def unpack(part: bytes) -> bytes:
    """Return the data of a part. Raises ``ValueError`` if it is damaged."""
    if part[:1] == PLAIN:
        return part[1:]
    if part[:1] != PACKED:
        raise ValueError("corrupt blob part: the format byte is missing or unknown")
    unpacking = zlib.decompressobj()
    try:
        data = unpacking.decompress(part[1:], CHUNK_BYTES)
    except zlib.error as wrong:
        raise ValueError(f"corrupt blob part: decompression failed: {wrong}") from None
    if not unpacking.eof:
        raise ValueError("corrupt blob part: the data is truncated or exceeds the maximum size")
    return data
