"""Gathers the logs that grew, and says when lazy peers are told of them: Plumtree's *ihave*.

Where many write, a change that rests on a missing one shows the gap sooner than an ihave would (``Implied``). So a
crowd is announced more rarely; and as long as it goes on writing to one space, only a few logs at a time.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING

from mesh.base.messages import ENTRIES_MAX, IHave
from mesh.protocol.effects import TRANSIENT, Effect, Send, SetTimer, Slot
from mesh.protocol.hyparview import HyParView
from mesh.protocol.logs import Logs
from mesh.protocol.members import MEMBERS_FEW
from mesh.transport.base import MILLISECOND
from mesh.transport.identity import NodeId

if TYPE_CHECKING:
    from mesh.protocol.plumtree import PlumtreeConfig

IHAVE = ("tree", "ihave")
CROWD_LOGS = 10  # so many in one ihave are a crowd


class Announcements:
    """``pending`` has one entry a held log: who is told of it, unless it has that by then. Law: while there is one, the
    timer is set."""

    __slots__ = ("_config", "_grown", "_is_crowd", "_logs", "_overlay", "_told_at", "pending")

    def __init__(self, config: PlumtreeConfig, logs: Logs, overlay: HyParView) -> None:
        self._config, self._logs, self._overlay = config, logs, overlay
        self.pending: dict[Slot, tuple[NodeId, ...]] = {}  # in the order in which they began to wait
        self._told_at = 0  # when ihaves last left
        self._is_crowd = False  # they were of many writers of spaces
        self._grown = 0  # how often a log was noted since

    def note(self, peers: tuple[NodeId, ...], slot: Slot, now: int) -> list[Effect]:
        """Tell these peers of ``slot``. In a large mesh a second log puts the next ihave off: frames of a burst are
        gathered at each hop, and an ihave that overtook them would have them sent twice."""
        if not peers:
            return []
        self._grown += 1
        if (noted := self.pending.get(slot)) is not None:
            if noted != peers:
                self.pending[slot] = (*dict.fromkeys(noted + peers),)
            return []
        self.pending[slot] = peers
        logs = len(self.pending)
        if logs > 2 or (logs == 2 and self._overlay.size <= MEMBERS_FEW):
            return []
        after_ms = self._config.ihave_ms if logs == 1 else self._config.ihave_every_ms
        return [SetTimer(IHAVE, max(after_ms * MILLISECOND, self._told_at + self._every_ns - now))]

    @property
    def _every_ns(self) -> int:
        """The least time between two ihaves."""
        every_ms = self._config.ihave_crowd_ms if self._is_crowd else self._config.ihave_every_ms
        return every_ms * MILLISECOND * (1 if self._overlay.is_full_mesh else self._config.tellers.apart)

    def tell(self, now: int, *, is_owed: bool) -> list[Effect]:
        """The ihaves that are due. ``is_owed``: somebody waits for them, so no log is put off."""
        has_paused = now - self._told_at > self._every_ns + self._config.ihave_every_ms * MILLISECOND
        goes_on = self._is_crowd and self._grown >= CROWD_LOGS and not has_paused
        streams = {stream for stream, _ in self.pending}
        is_many = self._overlay.size > MEMBERS_FEW and len(self.pending) >= CROWD_LOGS
        self._is_crowd = is_many and not any(stream.startswith(TRANSIENT) for stream in streams)
        self._told_at, self._grown = now, 0
        if goes_on and self._is_crowd and len(streams) == 1 and not is_owed:
            due = {slot: self.pending.pop(slot) for slot in [*islice(self.pending, CROWD_LOGS)]}
        else:
            due, self.pending = self.pending, {}
        out: list[Effect] = [
            Send(peer, IHave(entries[at : at + ENTRIES_MAX]))
            for peer, entries in self._logs.news(due).items()
            for at in range(0, len(entries), ENTRIES_MAX)
        ]
        return [*out, SetTimer(IHAVE, self._every_ns)] if self.pending else out
