"""The trace of a run: all events in order, and a hash of them that shows whether two runs were the same.

A line is ``time source kind details``. Within one instant, lines are sorted by source, and the lines of one source
keep their order. This hides the order in which asyncio ran the tasks of different nodes, so the hash is the same on
every Python version.

Nine in ten events are packets of connections, so their lines are formatted only if the trace is kept. They enter the
hash as one sum, to which each packet adds its time multiplied by the running checksum of its connection.
"""

import hashlib
import json
import sys
import sysconfig
from collections import deque
from collections.abc import Sequence
from operator import itemgetter
from pathlib import Path
from types import FrameType
from zlib import crc32

from gossamer.sim.base.place import is_shipped_scenario

ORIGIN_FRAMES = 4  # stack frames in a line's origin, which shows the code that caused the event
HASHED_LINES = 512  # the least number of lines that are hashed in one batch
_TIME_AND_SOURCE = itemgetter(0, 1)
_HERE = str(Path(__file__).parents[1])  # the simulator
_HIDDEN_FILES = (_HERE, sysconfig.get_path("stdlib"), "<frozen", "<string>")
KEPT_MAX = 2_000_000  # lines; beyond this the oldest are dropped


class Trace:
    """Hashes the events of a run. With ``keep`` it also stores their lines, for a report or to compare two runs."""

    def __init__(self, keep: bool = False) -> None:
        self.is_kept = keep
        self.packets = 0  # the sum of time * checksum over all packets
        self._hash = hashlib.blake2b(digest_size=16)
        self._events: list[tuple[int, str, str]] = []  # time, source and text of those that are not hashed yet
        self._kept: deque[tuple[int, str, str, str]] = deque(maxlen=KEPT_MAX)  # time, source, text and origin
        self._has_origins = False

    def keep_lines(self, *, origins: bool = False) -> None:
        """Store all lines, and with ``origins`` the code that caused each. Call this before the first event."""
        self.is_kept = True
        self._has_origins = origins

    def record(self, when: int, source: str, text: str) -> None:
        """Add an event. ``text`` is one line, and ``when`` must not be earlier than in the previous call."""
        events = self._events
        # A batch ends only between two instants, because the lines of one instant have to be sorted together.
        if len(events) >= HASHED_LINES and events[-1][0] != when:
            self._hash.update(_hashed(events))
            events.clear()
        events.append((when, source, text))
        if self.is_kept:
            self.keep(when, source, text)

    def keep(self, when: int, source: str, text: str) -> None:
        """Keep the line of an event that is in the hash already."""
        self._kept.append((when, source, text, _origin() if self._has_origins else ""))

    def digest(self) -> str:
        """Return the hash so far, as 32 hex digits. This does not affect later hashes."""
        copy = self._hash.copy()
        copy.update(_hashed(self._events) + b"%x" % self.packets)
        return copy.hexdigest()

    def lines(self) -> Sequence[str]:
        """The kept lines, oldest first; empty unless asked to keep them."""
        return [f"{when} {source} {text}" for when, source, text, _ in sorted(self._kept, key=_TIME_AND_SOURCE)]

    def origins(self) -> list[str]:
        """Where in the source each of the ``lines`` came from, if that was asked for."""
        return [origin for *_, origin in sorted(self._kept, key=_TIME_AND_SOURCE)]


def _hashed(events: list[tuple[int, str, str]]) -> bytes:
    return "".join(
        [f"{when} {source} {text}\n" for when, source, text in sorted(events, key=_TIME_AND_SOURCE)]
    ).encode()


def _origin() -> str:
    """Return the innermost calls that caused this event, without those of the simulator and the standard library."""
    frames: list[str] = []
    frame: FrameType | None = sys._getframe(2)
    while frame is not None and len(frames) < ORIGIN_FRAMES:
        code = frame.f_code
        if not code.co_filename.startswith(_HIDDEN_FILES) or is_shipped_scenario(code.co_filename):
            frames.append(f"{Path(code.co_filename).name}:{frame.f_lineno} in {code.co_name}")
        frame = frame.f_back
    return " < ".join(frames) or "the world itself"


def json_of(line: str) -> str:
    """A line as JSON, for ``jq``, notebooks and databases."""
    when, source, text = line.split(" ", 2)
    event, _, details = text.partition(" ")
    return json.dumps({"at_ns": int(when), "source": source, "event": event, "details": details}, ensure_ascii=False)


def mark(raw: bytes) -> str:
    """Return a checksum of eight hex digits, which stands for ``raw`` in a line. It is not cryptographic."""
    return crc32(raw).to_bytes(4).hex()
