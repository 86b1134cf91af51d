"""Fingerprints: a few bytes that identify one copy of a record, so that ``bulk`` can compare many in a request.

A fingerprint has a checksum of the key, one of the content, and a digest of the whole. Only the digest decides whether
two copies are equal. If checksums collide, a record is merely repaired individually.
"""

import struct
from collections.abc import Iterable, Iterator
from hashlib import blake2b
from typing import NamedTuple
from zlib import crc32

from gossamer.mesh.extensions.records.wire import Header, Term, encode

DIGEST_BYTES = 7  # it is compared with the digests of one record only
_layout = struct.Struct(f">IB{DIGEST_BYTES}s")


class Fingerprint(NamedTuple):
    """One copy, as another keeper has described it."""

    key_sum: int
    content_sum: int  # a change of keepers leaves it as it is
    digest: bytes


def key_sum(key: str) -> int:
    return crc32(key.encode())


def content_sum(header: Header) -> int:
    return crc32(header.head, len(header.notes)) & 0xFF


def digest(header: Header, seq: int, term: Term) -> bytes:
    """Return the digest that this copy would have if it ended with the line ``seq`` of ``term``."""
    described = (header.key, seq, term, header.head, sorted(header.notes.items()))
    return blake2b(encode(described), digest_size=DIGEST_BYTES).digest()


def pack(headers: Iterable[Header]) -> bytes:
    """Return the fingerprints of these copies."""
    return b"".join(
        _layout.pack(key_sum(header.key), content_sum(header), digest(header, header.seq, header.term))
        for header in headers
    )


def unpack(fingerprints: bytes) -> Iterator[Fingerprint]:
    """Undo ``pack``. An incomplete fingerprint at the end is ignored."""
    whole = len(fingerprints) - len(fingerprints) % _layout.size
    return map(Fingerprint._make, _layout.iter_unpack(fingerprints[:whole]))
