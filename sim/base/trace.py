"""The trace of a run: all events in order, and one hash of them.

A line is ``time source kind details``. Within one instant, lines are sorted by source (each source's own lines keep
their order): in which order asyncio stepped the tasks of different nodes within one instant is no part of the trace,
so the hash is the same on every Python version.

Nine events of ten are packets of a stream. Their lines are only made when lines are kept. In the hash they are one
sum: of the time of each, multiplied by the checksum of its stream up to there.
"""

from __future__ import annotations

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

from sim.base.place import is_shipped_scenario

ORIGIN_FRAMES = 4
HASHED_LINES = 512  # hashed together, and up to the end of their last instant
_PLACE = itemgetter(0, 1)
_HERE = str(Path(__file__).parents[1])  # the simulator
_NOT_THEIRS = (_HERE, sysconfig.get_path("stdlib"), "<frozen", "<string>")
KEPT_MAX = 2_000_000  # lines kept when asked to keep them; older ones go first


class Trace:
    """Core events as they happen. ``keep`` also holds the lines, for a report or to find the first difference."""

    def __init__(self, keep: bool = False) -> None:
        self.is_kept = keep
        self.packets = 0  # their sum
        self._hash = hashlib.blake2b(digest_size=16)
        self._events: list[tuple[int, str, str]] = []  # when, source, text: not yet sorted, nor in the hash
        self._kept: deque[tuple[int, str, str, str]] = deque(maxlen=KEPT_MAX)  # the same, and where each came from
        self._has_origins = False

    def keep_lines(self, *, origins: bool = False) -> None:
        """Keep what happens, and where in the source it came from. To be asked before the first event."""
        self.is_kept, self._has_origins = True, origins

    def record(self, when: int, source: str, text: str) -> None:
        """``source`` did ``text`` (one line) at ``when``; times never go back."""
        events = self._events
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
        """The hash so far: 32 hex digits. Reading it changes nothing that follows."""
        copy = self._hash.copy()
        copy.update(_hashed(self._events) + b"%x" % self.packets)
        return copy.hexdigest()

    def lines(self) -> Sequence[str]:
        """The kept lines, oldest first; empty unless asked to keep them."""
        return [f"{when} {source} {text}" for when, source, text, _ in sorted(self._kept, key=_PLACE)]

    def origins(self) -> list[str]:
        """Where in the source each of the ``lines`` came from, if that was asked for."""
        return [origin for *_, origin in sorted(self._kept, key=_PLACE)]


def _hashed(events: list[tuple[int, str, str]]) -> bytes:
    return "".join([f"{when} {source} {text}\n" for when, source, text in sorted(events, key=_PLACE)]).encode()


def _origin() -> str:
    """Who made it happen: frames of the program and the story, nearest first; not the simulator's, not asyncio's."""
    frames: list[str] = []
    frame: FrameType | None = sys._getframe(2)
    while frame is not None and len(frames) < ORIGIN_FRAMES:
        code = frame.f_code
        if not code.co_filename.startswith(_NOT_THEIRS) or is_shipped_scenario(code.co_filename):
            frames.append(f"{Path(code.co_filename).name}:{frame.f_lineno} in {code.co_name}")
        frame = frame.f_back
    return " < ".join(frames) or "the world itself"


def json_of(line: str) -> str:
    """A line as JSON, for ``jq``, notebooks and databases."""
    when, source, text = line.split(" ", 2)
    event, _, details = text.partition(" ")
    return json.dumps({"at_ns": int(when), "source": source, "event": event, "details": details}, ensure_ascii=False)


def mark(raw: bytes) -> str:
    """Eight digits that stand for ``raw`` in a line: to tell runs apart, not to resist anybody."""
    return crc32(raw).to_bytes(4).hex()
