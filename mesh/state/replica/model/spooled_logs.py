"""Buffers log frames for a replay, in a file if they are too large for memory. They are read one at a time."""

from collections.abc import Iterable, Iterator

from gossamer.transport.frame import SignedFrame, parse
from gossamer.transport.identity import Origin
from gossamer.transport.spool import Spool, Spools


class SpooledLogs:
    """The frames of several logs, each log in order. It can be passed to another process."""

    def __init__(self, frames: Iterable[tuple[Origin, bytes]], spool: Spools = Spool) -> None:
        self._places: dict[Origin, list[slice]] = {}
        self.size = 0
        whole = spool()
        for origin, raw in frames:
            self._places.setdefault(origin, []).append(slice(self.size, self.size + len(raw)))
            self.size += len(raw)
            whole.write([raw])
        self._raw = whole.finish()

    def read(self) -> dict[Origin, Iterator[SignedFrame]]:
        """Return an iterator for each log, which parses its frames on demand."""
        return {origin: (parse(bytes(self._raw[at])) for at in places) for origin, places in self._places.items()}
