"""Holds storage blocks outside the database, in one buffer that spills to a file if they are too large for memory."""

from collections.abc import Iterator, Mapping

from gossamer.transport.spool import Bytes, Spool


class Bundle(Mapping[bytes, bytes]):
    """The bytes of blocks by digest. It can be passed to another process."""

    def __init__(self, raw: Bytes = b"", places: dict[bytes, tuple[int, int]] | None = None) -> None:
        self._raw = raw
        self._places = places or {}  # the start and end of each block in ``raw``

    def __getitem__(self, digest: bytes) -> bytes:
        start, end = self._places[digest]
        return bytes(self._raw[start:end])

    def __contains__(self, digest: object) -> bool:
        return digest in self._places

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._places)

    def __len__(self) -> int:
        return len(self._places)


class BundleWriter:
    """Collects blocks in ``spool``."""

    def __init__(self, spool: Spool) -> None:
        self._spool = spool
        self._places: dict[bytes, tuple[int, int]] = {}
        self._size = 0

    def write(self, digest: bytes, raw: bytes) -> None:
        self._places[digest] = (self._size, self._size + len(raw))
        self._size += len(raw)
        self._spool.write([raw])

    def finish(self) -> Bundle:
        return Bundle(self._spool.finish(), self._places)
