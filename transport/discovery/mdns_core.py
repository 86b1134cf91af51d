"""The decisions of mDNS on one interface: when to ask, and when to announce (RFC 6762). Pure code.

A node's records are few, so it always sends all of them, and an answer is the same as an announcement. Its name is
random, so it does not probe for it (section 8.1).
"""

from __future__ import annotations

import enum
from random import Random

from ..base import MILLISECOND, SECOND, Announcement
from .lan_multicast_core import is_voice

ASK_AGAIN_NS = (SECOND, 3 * SECOND, 9 * SECOND)  # after the first questions; each at least doubles (section 5.2)
ASK_SLOWEST_NS = 3600 * SECOND
ANSWER_NS = (20 * MILLISECOND, 120 * MILLISECOND)  # a random delay, since many nodes answer (section 6)
REPEAT_NS = SECOND  # a record is sent at most this often (section 6)
ANSWERS_NS = 500 * MILLISECOND  # a responder may collect its answers for this long (section 6.4)
# A round has two questions. That covers a lost datagram, and a responder that had just answered another node.
ROUND_NS = ASK_AGAIN_NS[0] + ANSWERS_NS
ANNOUNCE_NS = 500 * MILLISECOND  # by then a new node knows whether its mesh is so large that it can be silent
SILENT_NS = 5 * SECOND  # so often a silent node checks whether the mesh has shrunk
ANNOUNCEMENTS = 2  # without a question (section 8.3)
KNOWN_MAX = 24  # names in a question, which then fits in one datagram


class Send(enum.Enum):
    """What to multicast."""

    QUESTION = "question"  # with the names in ``known``
    RECORDS = "records"


class MdnsCore:
    """Without ``announces`` it only asks: the node does not listen on this interface."""

    def __init__(self, announcement: Announcement, rng: Random, now: int, *, announces: bool = True) -> None:
        self.known: dict[str, None] = {}  # instances that need not answer the next question (section 7.1)
        self.is_announced = False
        self._announcement = announcement
        self._rng = rng
        self._asked = 0
        self._ask_at = now
        self._round_ends_at: int | None = None  # known once the second question is sent
        self._announcements_left = ANNOUNCEMENTS
        self._announce_at = now + ANNOUNCE_NS if announces else None
        self._announced_at = now - REPEAT_NS

    @property
    def next_ns(self) -> int:
        """When to call ``due``."""
        return self._ask_at if self._announce_at is None else min(self._ask_at, self._announce_at)

    def round_left_ns(self, now: int) -> int:
        """For how long an answer to the first questions may still come."""
        if self._round_ends_at is not None:
            return max(0, self._round_ends_at - now)
        return ROUND_NS if self._asked == 0 else max(0, self._ask_at - now) + ANSWERS_NS

    def due(self, now: int) -> list[Send]:
        """What to send now."""
        sends = []
        if now >= self._ask_at and self._ask(now):
            sends.append(Send.QUESTION)
        if self._announce_at is not None and now >= self._announce_at and self._announce(now):
            sends.append(Send.RECORDS)
        return sends

    def on_question(self, now: int) -> None:
        """A node has asked for records of this one that it lacks."""
        if self.is_announced and self._announce_at is None:
            self._announce_at = max(now + self._rng.randint(*ANSWER_NS), self._announced_at + REPEAT_NS)

    def on_service(self, instance: str) -> None:
        """All records of ``instance`` have arrived."""
        if len(self.known) < KNOWN_MAX:
            self.known[instance] = None

    def restart(self, now: int) -> None:
        """Ask and announce as after a start: the machine has slept, or may be on another network (section 8)."""
        if self._round_ends_at is None:
            return
        self.known.clear()
        self._asked = 0
        self._ask_at = now
        if self.is_announced:
            self._announcements_left = ANNOUNCEMENTS
            self.on_question(now)

    def _ask(self, now: int) -> bool:
        self._asked += 1
        if self._asked == 2 and self._round_ends_at is None:
            self._round_ends_at = now + ANSWERS_NS
        if self._asked <= len(ASK_AGAIN_NS):
            self._ask_at = now + ASK_AGAIN_NS[self._asked - 1]
        else:
            self._ask_at = now + ASK_SLOWEST_NS
        if self._asked > len(ASK_AGAIN_NS) + 1:
            self.known.clear()  # more than half of their lifetime is over
        return self._asked == 1 or self._is_voice()

    def _announce(self, now: int) -> bool:
        if not self._is_voice():
            self._announce_at = now + SILENT_NS
            return False
        self.is_announced = True
        self._announced_at = now
        self._announcements_left = max(0, self._announcements_left - 1)
        self._announce_at = now + REPEAT_NS if self._announcements_left else None
        return True

    def _is_voice(self) -> bool:
        """A large mesh leaves mDNS to a few nodes. One that has announced itself continues."""
        return self.is_announced or is_voice(self._announcement.node, self._announcement.size())
