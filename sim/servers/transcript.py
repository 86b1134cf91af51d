"""What the supervised servers of one world have received and done, in order.

A server can read things that are not simulated, such as ``/proc``. If two runs of a seed then differ, their transcripts
show whether a server was the first to differ, and how. The trace cannot, since it has only the sizes of packets.
"""

import textwrap
import zlib
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Literal, NamedTuple

Kind = Literal["input", "output", "timer"]  # no client sees the last, but it shifts the steps of the world

EVENTS_MAX = 200_000  # later ones are not compared
KEPT_BYTES_MAX = 16 << 20  # later events keep only a checksum of their bytes
SHOWN_BYTES = 40  # on each side of the first one that differs

LATEST: deque[Transcript] = deque(maxlen=1)  # that of the last world with such a server, for the pytest plugin


class Event(NamedTuple):
    at: int  # the world's time in ns
    server: str
    kind: Kind
    text: str
    data: bytes = b""

    def describe(self, around: int) -> str:
        line = f"at {self.at / 1e9:.6f} s, {self.server} {self.text}"
        begin = max(0, around - SHOWN_BYTES)
        if begin:
            line += f", from byte {begin}"
        return f"{line}: {self.data[begin : around + SHOWN_BYTES]!r}" if self.data else line


class Difference(NamedTuple):
    """How a second run of a seed has differed from the first."""

    text: str
    is_of_server: bool = False


@dataclass
class Transcript:
    logs: dict[str, str] = field(default_factory=dict)  # the end of each server's output, once its last run has ended
    events: list[Event] = field(default_factory=list)
    trace_hash: str = ""  # of the world, once it has ended
    _kept_bytes: int = 0

    def add(self, event: Event) -> None:
        self._kept_bytes += len(event.data)
        if self._kept_bytes > KEPT_BYTES_MAX and event.data:
            event = event._replace(text=f"{event.text} (checksum {zlib.crc32(event.data):08x})", data=b"")
        if len(self.events) < EVENTS_MAX:
            self.events.append(event)

    def why_no_replay(self, second: Transcript | None, *, has_failed: bool) -> str:
        """Compare this failed run with a ``second`` one of its seed. Returns "" if that has failed alike."""
        verdict = "This failure is real, but it does not replay. A second run of its seed"
        if second is None:
            return f"{verdict} has ended early, without a result for {', '.join(self.logs)}."
        difference = self.difference_to(second)
        # Other input alone is no reason, since the keys of TLS differ in each run.
        if has_failed and second.trace_hash == self.trace_hash and not difference.is_of_server:
            return ""
        return f"{verdict} has {'differed' if has_failed else 'passed'}.\n{difference.text}"

    def difference_to(self, second: Transcript) -> Difference:
        """Find the first event in which the ``second`` run differs. Timers count only if the traces differ too."""
        with_timers = second.trace_hash != self.trace_hash
        ours, theirs = ([it for it in run.events if with_timers or it.kind != "timer"] for run in (self, second))
        at = _first_difference(ours, theirs)
        pair = [events[at] if at < len(events) else None for events in (ours, theirs)]
        if not any(pair):
            return Difference(f"The traffic of {', '.join(self.logs)} was the same, so the cause may lie elsewhere.")
        around = _first_difference(*(event.data if event else b"" for event in pair))
        one, other = ("nothing more" if event is None else event.describe(around) for event in pair)
        lines = f"The first difference:\n  first run:  {one}\n  second run: {other}"
        # All earlier input was equal. So unless both runs have input here, a server has acted differently.
        event = min(filter(None, pair), key=lambda event: event.kind == "input")
        if event.kind == "input":
            return Difference(f"{event.server} has received other input, so the cause lies outside of it.\n{lines}")
        log = textwrap.indent(self.logs.get(event.server) or "(empty)", "  ")
        return Difference(
            f"{event.server} has acted differently on the same input. It may read something that is not simulated, "
            f"such as /proc or the times of files.\n{lines}\nIts first log ends with:\n{log}",
            is_of_server=True,
        )


def _first_difference[T](one: Sequence[T], other: Sequence[T]) -> int:
    """Return the first index at which the items differ, or else their length."""
    return next((index for index, pair in enumerate(zip_longest(one, other)) if pair[0] != pair[1]), len(one))
