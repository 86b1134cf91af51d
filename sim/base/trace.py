"""The trace of a run: all events in order, and one hash of them.

A line is ``time source kind details``. Within one instant, lines are sorted by source (each source's own lines keep
their order): in which order asyncio stepped the tasks of different nodes within one instant is no part of the trace,
so the hash is the same on every Python version.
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

ORIGIN_FRAMES = 4
HASHED_LINES = 512  # hashed together, and up to the end of their last instant
_PLACE = itemgetter(0, 1)
_HERE = str(Path(__file__).parents[1])  # the simulator
_STORIES = str(Path(__file__).parents[1] / "scenarios")
_NOT_THEIRS = (_HERE, sysconfig.get_path("stdlib"), "<frozen", "<string>")
KEPT_MAX = 2_000_000  # lines kept when asked to keep them; older ones go first


class Trace:
    """Core events as they happen. ``keep`` also holds the lines, for a report or to find the first difference."""

    def __init__(self, keep: bool = False) -> None:
        self.origins: list[str] | None = None  # a list: also where in the source each event came from, in their order
        self._hash = hashlib.blake2b(digest_size=16)
        self._events: list[tuple[int, str, str]] = []  # when, source, text: not yet sorted, nor in the hash
        self._new_origins: list[tuple[int, str, str]] = []  # where those came from
        self._kept: deque[str] | None = deque(maxlen=KEPT_MAX) if keep else None
        self._settled = 0  # events that are in the hash

    @property
    def count(self) -> int:
        """Events so far."""
        return self._settled + len(self._events)

    def keep_lines(self, *, origins: bool = False) -> None:
        """Keep what happens, and where in the source it came from. To be asked before the first event."""
        self._kept = deque(self._kept or (), maxlen=KEPT_MAX)
        self.origins = [] if origins else None

    def record(self, when: int, source: str, text: str) -> None:
        """``source`` did ``text`` (one line) at ``when``; times never go back."""
        events = self._events
        if len(events) >= HASHED_LINES and events[-1][0] != when:
            self._settle(self._take())
            events = self._events
        events.append((when, source, text))
        if self.origins is not None:
            self._new_origins.append((when, source, _origin()))

    def _take(self) -> list[str]:
        """What happened since this was asked last, as lines in order. Not to be asked within an instant."""
        events, self._events = self._events, []
        self._settled += len(events)
        if self.origins is not None:
            self._new_origins.sort(key=_PLACE)
            self.origins += [origin for _, _, origin in self._new_origins]
            self._new_origins = []
        return _lines(events)

    def _settle(self, lines: list[str]) -> None:
        self._hash.update("".join(lines).encode())
        if self._kept is not None:
            self._kept.extend([line[:-1] for line in lines])

    def digest(self) -> str:
        """The hash so far: 32 hex digits. Reading it changes nothing that follows."""
        copy = self._hash.copy()
        copy.update("".join(_lines(list(self._events))).encode())
        return copy.hexdigest()

    def end(self) -> None:
        """Nothing more happens in this instant."""
        self._settle(self._take())

    def lines(self) -> Sequence[str]:
        """The kept lines, oldest first; empty unless asked to keep them."""
        return [] if self._kept is None else [*self._kept, *(line[:-1] for line in _lines(list(self._events)))]


def _lines(events: list[tuple[int, str, str]]) -> list[str]:
    """These as lines, sorted where they stand; each source's own of one instant keep their order."""
    events.sort(key=_PLACE)
    return [f"{when} {source} {text}\n" for when, source, text in events]


def _origin() -> str:
    """Who made it happen: frames of the program and the story, nearest first; not the simulator's, not asyncio's."""
    frames: list[str] = []
    frame: FrameType | None = sys._getframe(2)
    while frame is not None and len(frames) < ORIGIN_FRAMES:
        code = frame.f_code
        if not code.co_filename.startswith(_NOT_THEIRS) or code.co_filename.startswith(_STORIES):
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
