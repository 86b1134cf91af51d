"""Splits what a program sends into the packets of a TCP stream.

OpenSSL has its own random numbers, so the bytes of TLS differ in each run, and so do the lengths of signatures,
certificates and tickets. Neither may reach the trace or the timing. So the network sees a placeholder for each record.
"""

import re
from typing import Final

from gossamer.sim.base.seed import Source

SEGMENT_BYTES_MAX: Final = 32 << 10  # kernels join packets up to about this size
# Now and then a packet is split at a random byte, which exposes a program that expects one read for each write.
SPLIT_GAP: Final = 4  # the mean number of packets up to the first split; guess: a short test meets one
SPLIT_GAP_MAX: Final = 32  # it grows to this, since a long connection meets many splits anyway
TLS_HELLO: Final = re.compile(rb"\x16\x03[\x00-\x04]..[\x01\x02]", re.DOTALL)
TLS_HEADER: Final = re.compile(rb"[\x14-\x17]\x03[\x00-\x04](..)", re.DOTALL)
# This number of records at the start of a stream may vary in length between runs. A server's handshake has 10, with a
# retry, a request for a certificate and two tickets.
HANDSHAKE_RECORDS: Final = 12
HANDSHAKE_RECORD_BYTES: Final = 256  # the size that the network sees of each
FULL_RECORD_BYTES: Final = 16 << 10  # the most plaintext that one TLS record holds


class Placeholder(bytes):
    """Zeros that travel instead of a TLS ``record``."""

    record: bytes


class Segmenter:
    """The packets of one direction of a connection. TLS may begin at any write."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self.is_encrypted = False
        self._records = 0  # TLS records so far
        self._gap = SPLIT_GAP
        self._until_split = self._draw(2 * self._gap)  # packets until one is cut short, to test partial reads

    def next_packet(self, data: bytes, start: int) -> tuple[bytes, int]:
        """Return the packet that begins at ``start``, and where the next one begins."""
        if self.is_encrypted or (start == 0 and TLS_HELLO.match(data)):
            self.is_encrypted = True
            return self._next_record(data, start)
        packet = data[start : start + SEGMENT_BYTES_MAX]
        self._until_split -= 1
        if self._until_split < 0:
            packet = packet[: 1 + self._draw(len(packet))]
            self._gap = min(self._gap + 2, SPLIT_GAP_MAX)
            self._until_split = self._draw(2 * self._gap)
        return packet, start + len(packet)

    def _draw(self, limit: int) -> int:
        return self._source.tie() * limit >> 64

    def _next_record(self, data: bytes, start: int) -> tuple[bytes, int]:
        header = TLS_HEADER.match(data, start)
        end = start + SEGMENT_BYTES_MAX if header is None else header.end() + int.from_bytes(header[1])
        record = data[start:end]
        self._records += 1
        may_vary = self._records <= HANDSHAKE_RECORDS and len(record) < FULL_RECORD_BYTES
        packet = Placeholder(HANDSHAKE_RECORD_BYTES if may_vary else len(record))
        packet.record = record
        return packet, start + len(record)
