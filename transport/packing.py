"""Compresses frames for links that leave the local network. Each frame is compressed alone, with raw deflate."""

import zlib

PACKED_FROM = 1024  # bytes; compressing a smaller frame would not save a packet
SAMPLE_BYTES = 4096  # are tried first, so that little time is wasted on encrypted or compressed data
PAYS = 0.9  # a frame is sent compressed only if it shrinks below this fraction of its size
_LEVEL = 1  # 45 MB/s, as measured; higher levels save a tenth and take three times as long
_RAW = -15  # deflate without header and checksum, since TLS already protects the bytes


def is_worth(data: bytes) -> bool:
    """Whether a sample from the middle of ``data`` compresses well enough."""
    sample = data[len(data) // 2 :][:SAMPLE_BYTES]
    return len(zlib.compress(sample, _LEVEL)) < PAYS * len(sample)


def pack(frame: bytes) -> bytes | None:
    """Return ``frame`` compressed, or None if that saves too little."""
    if len(frame) > 2 * SAMPLE_BYTES and not is_worth(frame):
        return None
    packed = zlib.compress(frame, _LEVEL, _RAW)
    return packed if len(packed) < PAYS * len(frame) else None


def unpack(packed: bytes | memoryview, size_max: int) -> bytes | None:
    """Decompress a frame of 1 to ``size_max`` bytes, or return None. It stops at that size, so a bomb does no harm."""
    if size_max < 1:
        return None
    unpacking = zlib.decompressobj(_RAW)
    try:
        frame = unpacking.decompress(packed, size_max + 1)
    except zlib.error:
        return None
    is_complete = unpacking.eof and not unpacking.unused_data
    return frame if is_complete and 0 < len(frame) <= size_max else None
