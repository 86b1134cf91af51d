"""The state machine of mDNS on one interface: when to query, and when to announce (RFC 6762). It does no I/O.

A node's records are few, so it always sends all of them, and an answer is the same as an announcement.

Its first questions are probes (section 8.1), as python-zeroconf sends them. An ordinary question may be repeated only
after a second, and its answer may take as long, which is more than a new node searches. Its name is random, so it
announces without waiting for a conflict.
"""

import enum
from random import Random

from gossamer.transport.base import MILLISECOND, SECOND, Announcement
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.discovery.lan_multicast_core import RESPONDERS, is_responder

PROBES = 3
PROBE_NS = 250 * MILLISECOND  # between probes (section 8.1), and between the answers to them (section 6)
ASK_AGAIN_NS = (SECOND, 3 * SECOND, 9 * SECOND)  # after the last probe; each at least doubles (section 5.2)
ASK_SLOWEST_NS = 3600 * SECOND  # later pauses double up to this, so a network that comes up late is still searched
KNOWN_NS = 2250 * SECOND  # a known answer counts for half of its lifetime (section 7.1)
ANSWER_NS = (20 * MILLISECOND, 120 * MILLISECOND)  # a random delay, since many nodes answer (section 6)
REPEAT_NS = SECOND  # otherwise a record is sent at most this often (section 6)
# A round ends with the last probe. That covers a lost datagram, and a responder that had just answered another node.
# The search lasts longer, and so gets the answers to that probe too, unless mDNS has started late.
ROUND_NS = (PROBES - 1) * PROBE_NS
ANNOUNCE_NS = 500 * MILLISECOND  # by then a new node knows whether its mesh is so large that it can be silent
SILENT_NS = 5 * SECOND  # between a silent node's checks whether the mesh has shrunk
ANNOUNCEMENTS = 2  # without a question (section 8.3)
# Every node reads every answer. So in a large mesh, a node sends a burst of answers, and then one in this time on
# average. All responders together still answer as often as a new node probes.
PACE_NS = RESPONDERS * PROBE_NS
BURST = 2 * PROBES
REREAD_NS = 30 * SECOND  # guess: for this long, a node of a large mesh skips the repeats of an answer
READ_MAX = 64  # answers that are remembered for that; the oldest is dropped first
KNOWN_MAX = 24  # names in a question, which then fits in one datagram


class MdnsMessage(enum.Enum):
    """The kinds of message that a node multicasts."""

    PROBE = "probe"  # a question that also proposes this node's name
    QUESTION = "question"  # with the names in ``known``
    RECORDS = "records"


class MdnsCore:
    """The timers of one interface. If the node does not listen there, ``announces`` is False, and it only asks."""

    def __init__(self, announcement: Announcement, rng: Random, now: int, *, announces: bool = True) -> None:
        self.known: dict[str, None] = {}  # instances that need not answer the next question (section 7.1)
        self.is_announced = False
        self._announcement = announcement
        self._rng = rng
        self._asked = 0
        self._ask_at = now
        self._pause_ns = 0  # before the next question
        self._known_since = now
        self._probes_left = PROBES
        self._announcements_left = ANNOUNCEMENTS
        self._announce_at = now + ANNOUNCE_NS if announces else None
        self._announced_at = now - REPEAT_NS
        self._paced_until = now  # when the answers so far would have ended at one in ``PACE_NS``
        self._read_at: BoundedDict[bytes, int] = BoundedDict(READ_MAX)  # by the datagram of an answer

    @property
    def next_ns(self) -> int:
        """When to call ``due``."""
        return self._ask_at if self._announce_at is None else min(self._ask_at, self._announce_at)

    def round_left_ns(self, now: int) -> int:
        """Return for how long answers to the first questions may still arrive."""
        if not self._probes_left:
            return 0
        until_next_ns = max(1, self._ask_at - now)  # the round is not over while a probe is overdue
        return until_next_ns + (self._probes_left - 1) * PROBE_NS

    def due(self, now: int) -> list[MdnsMessage]:
        """Return what must be sent now, and schedule what follows."""
        sends = []
        if now >= self._ask_at:
            sends += self._probe(now) if self._probes_left else self._ask(now)
        if self._announce_at is not None and now >= self._announce_at and self._announce(now):
            sends.append(MdnsMessage.RECORDS)
        return sends

    def on_question(self, now: int, *, is_probe: bool = False) -> None:
        """Schedule an answer, because another node has asked for records of this one."""
        if not self.is_announced:
            return
        allowed_at = self._announced_at + (PROBE_NS if is_probe else REPEAT_NS)
        if self._is_large():
            allowed_at = max(allowed_at, self._paced_until - BURST * PACE_NS)
        answer_at = max(now + self._rng.randint(*ANSWER_NS), allowed_at)
        if self._announce_at is None or answer_at < self._announce_at:
            self._announce_at = answer_at

    def on_service(self, instance: str) -> None:
        """Note that all records of ``instance`` have arrived, so that it need not answer again."""
        if len(self.known) < KNOWN_MAX:
            self.known[instance] = None

    def on_answer(self, now: int, datagram: bytes) -> None:
        """Note that ``datagram`` has given a hint."""
        if self._is_large():
            self._read_at.set_newest(datagram, now)

    def is_repeat(self, now: int, datagram: bytes) -> bool:
        """Whether ``datagram`` need not be decoded, because it has given its hint recently."""
        read_at = self._read_at.get(datagram)
        return read_at is not None and now - read_at < REREAD_NS and self._is_large()

    def restart(self, now: int) -> None:
        """Ask and announce again, because the machine has slept or may be on another network (section 8).

        Unlike a start, this sends ordinary questions and no probes. It does nothing until the last probe was due.
        """
        if self._probes_left:
            return
        self.known.clear()
        self._read_at.clear()
        self._asked = 0
        self._ask_at = now
        if self.is_announced:
            self._announcements_left = ANNOUNCEMENTS
            self.on_question(now)

    def _probe(self, now: int) -> list[MdnsMessage]:
        is_first = self._probes_left == PROBES
        self._probes_left -= 1
        self._asked = 1  # together they are the first question
        self._ask_at = now + (PROBE_NS if self._probes_left else ASK_AGAIN_NS[0])
        return [MdnsMessage.PROBE] if is_first or self._is_responder() else []

    def _ask(self, now: int) -> list[MdnsMessage]:
        self._asked += 1
        if self._asked <= len(ASK_AGAIN_NS):
            self._pause_ns = ASK_AGAIN_NS[self._asked - 1]
        else:
            self._pause_ns = min(2 * self._pause_ns, ASK_SLOWEST_NS)
        self._ask_at = now + self._pause_ns
        if now - self._known_since > KNOWN_NS:
            self.known.clear()
            self._known_since = now
        return [MdnsMessage.QUESTION] if self._asked == 1 or self._is_responder() else []

    def _announce(self, now: int) -> bool:
        if not self._is_responder():
            self._announce_at = now + SILENT_NS
            return False
        self.is_announced = True
        self._announced_at = now
        if self._is_large():
            # The jitter spreads the answers of the responders, which would otherwise all pause together.
            self._paced_until = max(self._paced_until, now) + self._rng.randint(PACE_NS // 2, 3 * PACE_NS // 2)
        self._announcements_left = max(0, self._announcements_left - 1)
        self._announce_at = now + REPEAT_NS if self._announcements_left else None
        return True

    def _is_large(self) -> bool:
        return self._announcement.size() > RESPONDERS

    def _is_responder(self) -> bool:
        """Whether this node is among the few that use mDNS in a large mesh.

        That it has announced itself does not count. In an overloaded mesh, every node does so before it has joined.
        """
        return is_responder(self._announcement.node, self._announcement.size())
