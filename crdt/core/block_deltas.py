"""Delta encoding of storage blocks: describes a block by the entries that it shares with its source blocks.

Deleting one record changes its whole block. The delta of the new block takes one bit for each entry that stays, so it
fits on a disk that has no free space for both blocks.
"""

from collections.abc import Iterable
from itertools import compress

import msgspec

from gossamer.crdt.core.blocks import Read, decode_entries, encode_entries

SOURCE_BYTES = 32  # what a source takes in a delta besides its bitmap


class Source(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A block of ``size`` bytes. Bit n of the little-endian number ``kept`` is set if its entry n is used."""

    digest: bytes
    size: int
    kept: bytes


class Delta(msgspec.Struct, frozen=True, array_like=True):
    """The entries of a block: those that it keeps of ``sources``, and those in the block ``own``."""

    sources: list[Source]
    own: bytes

    @property
    def size(self) -> int:
        """About the size of its encoding."""
        return len(self.own) + sum([SOURCE_BYTES + len(source.kept) for source in self.sources])

    def expand(self, read: Read) -> bytes:
        """Return the block. Raises what ``read`` raises."""
        entries = decode_entries(self.own)
        for source in self.sources:
            stored = decode_entries(read(source.digest))
            kept = int.from_bytes(source.kept, "little")
            entries += compress(stored, (kept >> at & 1 for at in range(len(stored))))
        return encode_entries(sorted(entries))


def delta_of(raw: bytes, candidates: Iterable[bytes], read: Read) -> Delta | None:
    """Return the block ``raw`` as a delta against the blocks with the digests ``candidates``.

    The result is ``None`` if it shares no entry with them, or if its expansion would not have the same bytes. That
    happens to the block of a peer with another build of zlib.
    """
    entries = decode_entries(raw)
    missing = set(entries)
    sources = []
    for digest in candidates:
        source = read(digest)
        stored = decode_entries(source)
        kept = sum([1 << at for at, entry in enumerate(stored) if entry in missing])
        if kept:
            missing.difference_update(stored)
            sources.append(Source(digest, len(source), kept.to_bytes((len(stored) + 7) // 8, "little")))
    if not sources or encode_entries(entries) != raw:
        return None
    return Delta(sources, encode_entries(sorted(missing)))


encode_delta = msgspec.msgpack.Encoder().encode
decode_delta = msgspec.msgpack.Decoder(Delta).decode
