"""Probes a linked member that has been silent for a while (SWIM, section 4.1).

The first probe is direct. The second is also sent through other peers. If that fails too, ``Swim`` suspects the member,
and the probes continue. Unlike in the paper, timeouts follow each link's round-trip time (RFC 6298). A node that ran
late probes again before it suspects a peer (Lifeguard's local health, Dadgar et al. 2017, arXiv:1707.00788).

The more links a node has, the less it probes most of them. It often probes its successor, the peer with the next key.
In a full mesh these links form a ring, which every partition breaks. The other links are spare: together they get
about as many probes as one link, but each is still probed every ``interval_max_ms``. A missed answer causes probes on
all links, and a rumour causes one to the member that it names.
"""

import enum
from dataclasses import dataclass
from random import Random
from typing import NamedTuple, assert_never

from msgspec import Struct

from gossamer.mesh.base.messages import PROBE_INTERVAL_MS_MAX, Probe, ProbeAck, ProbeFor, ProbeVerdict
from gossamer.mesh.protocol.effects import CancelTimer, CloseLink, Effect, Send, SetTimer
from gossamer.mesh.protocol.members import MemberTable
from gossamer.transport.base import MILLISECOND
from gossamer.transport.identity import NodeId

RING_LINKS = 2  # a node's links in the ring, on average: one to its successor, and one from its predecessor
SENT_MAX = 8  # probes whose time of sending is kept; the answer to an older one gives no round-trip time
RTT_INTERVALS = 10  # an end whose peer always probes first measures the round trip after this many intervals


@dataclass(frozen=True, slots=True, kw_only=True)
class ProberConfig:
    """Settings of the probes that check whether a silent peer is alive."""

    # Milliseconds of silence after which a peer is probed. A node with more than two links waits twice as long on
    # about two of them, and longer on the others. With the default, a frozen node is detected in 2 to 2.6 s.
    quiet_ms: int = 400
    # Replaces `quiet_ms` above `many_members`, and is not doubled. The default still detects a frozen node within 3 s.
    quiet_many_ms: int = 1200
    # The number of members above which `quiet_many_ms` applies.
    many_members: int = 32
    # The most milliseconds to which many links stretch the time between the probes of one.
    interval_max_ms: int = 3000
    # The least milliseconds between the probes of each idle link of this node. Its peers keep to that too, and allow
    # `probe_cap_ms` for the answer. `profile="quiet"` sets 15,000.
    interval_min_ms: int = 0
    # Extra milliseconds that the node which probed last waits, so that the two ends of an idle link take turns.
    second_ms: int = 100
    # The shortest timeout of a probe, in milliseconds. It allows for a busy interpreter that answers late.
    probe_floor_ms: int = 100
    # The longest timeout of a probe, in milliseconds, before the health multiplier (see `health_max`). It limits the
    # effect of a bad estimate of the round-trip time.
    probe_cap_ms: int = 1000
    # Peers that are asked to probe a member that did not answer. This is SWIM's k; the default is memberlist's.
    indirect_peers: int = 3
    # The timeout of an indirect probe, as a multiple of that of a direct one. It takes two round trips.
    indirect_factor: int = 2
    # Milliseconds of silence after which a link is replaced, if other members still reach the peer.
    link_silent_ms: int = 2000
    # The limit of Lifeguard's local health score, which rises while this node is slow. Timeouts of probes are
    # multiplied by 1 + the score.
    health_max: int = 8
    # Milliseconds by which this node's event loop may be late. Beyond that, its health score rises and it probes again
    # before it suspects a peer.
    late_ms: int = 100
    # Peers that may wait for an indirect probe of one member. Further ones get the answer that it is silent.
    askers_max: int = 64

    def __post_init__(self) -> None:
        if not 0 < self.probe_floor_ms <= self.probe_cap_ms:
            raise ValueError(f"probe_floor_ms must be positive and at most probe_cap_ms, got {self}")
        if self.quiet_ms <= 0:
            raise ValueError(f"quiet_ms must be positive, got {self}")
        if not 0 <= self.interval_min_ms <= PROBE_INTERVAL_MS_MAX:
            raise ValueError(f"interval_min_ms must be between 0 and {PROBE_INTERVAL_MS_MAX}, got {self}")

    def quiet_ns(self, members: int) -> int:
        """How long a peer may be silent before it is probed, in a mesh with this number of members."""
        return MILLISECOND * (max(self.quiet_ms, self.quiet_many_ms) if members > self.many_members else self.quiet_ms)


class Silent(Struct, frozen=True):
    """A result for ``Swim``: the direct and the indirect probes of ``member`` have failed, so it is suspected."""

    member: NodeId


type ProberEffect = Effect | Silent


class Stage(enum.Enum):
    """How far the probing of a silent peer has escalated."""

    QUIET = 0  # no probe is outstanding
    PROBED = 1  # it was probed directly
    ASKED = 2  # it was probed again, and through other peers
    SUSPECTED = 3  # the suspicion was flooded, and the probes continue


QUIET, PROBED, ASKED, SUSPECTED = Stage  # a global is read ten times as fast as an attribute of an enum


class Pace(NamedTuple):
    """How often one end wants its link probed, as in ``Probe``. The default asks for the usual rate."""

    is_spare: bool = False
    interval_min_ms: int = 0


class LinkWatch:
    """What failure detection knows about one link."""

    __slots__ = (
        "_deviation", "_sent", "askers", "asks_first", "due", "heard", "may_have_failed", "nudged", "number",
        "own_pace", "peer", "peer_pace", "probed_at", "rtt_ns", "stage", "unanswered_since", "verdicts",
    )  # fmt: skip

    def __init__(self, peer: NodeId, rtt_ns: int, now: int, *, asks_first: bool) -> None:
        self.peer = peer
        self.asks_first = asks_first  # the ends of an idle link take turns, and the other one waits a little longer
        self.heard = now  # when anything last arrived
        self.due = now  # when its timer should fire
        self.nudged = now - (1 << 62)  # when the peer was last sent the rumour about itself
        self.stage = QUIET
        self.number = 0  # sequence number of this node's last probe
        self.probed_at = now  # when that was sent
        self.unanswered_since = now  # when the first probe since ``heard`` was sent
        self.own_pace = Pace()  # as last sent
        self.peer_pace = Pace()  # as last received
        # Since the peer was last heard, a rumour has named it or another link has missed a probe. It is then probed at
        # the shortest interval, whatever the pace.
        self.may_have_failed = False
        self.rtt_ns = rtt_ns  # SRTT in RFC 6298
        self._deviation = rtt_ns // 2  # RTTVAR in RFC 6298
        self._sent: dict[int, int] = {}  # when each unanswered probe was sent, by its number
        self.askers: dict[tuple[NodeId, int], None] = {}  # the sender and number of each open ``ProbeFor``
        self.verdicts: dict[NodeId, str | None] = {}  # the answers to this node's ``ProbeFor``; None while outstanding

    @property
    def timeout_ns(self) -> int:
        """The time within which nearly every answer arrives (RTO in RFC 6298)."""
        return self.rtt_ns + 4 * self._deviation

    def is_silent(self, for_ns: int, now: int) -> bool:
        """Whether nothing has arrived for ``for_ns``.

        An idle peer sends nothing unless it is probed, so a probe must have been unanswered for half of that time.
        """
        return self.stage is not QUIET and now - self.heard > for_ns and now - self.unanswered_since > for_ns // 2

    def probed(self, number: int, now: int) -> None:
        """Record a probe that this node sends for itself."""
        if self.stage is QUIET:
            self.unanswered_since = now
        self.stage = PROBED
        self.number = number
        self.probed_at = now
        self.verdicts = {}
        self.probed_for(number, now)

    def probed_for(self, number: int, now: int) -> None:
        """Record when a probe was sent, for this node or on behalf of another."""
        self._sent[number] = now
        if len(self._sent) > SENT_MAX:
            del self._sent[next(iter(self._sent))]

    def answered(self, number: int, now: int) -> bool:
        """Update the round-trip time from an answer. Return False if its probe is unknown."""
        sent = self._sent.pop(number, None)
        if sent is None:
            return False
        error = now - sent - self.rtt_ns
        self.rtt_ns += error // 8
        self._deviation += (abs(error) - self._deviation) // 4
        return True


class Prober:
    """Sends and answers probes. It keeps an entry in ``watches`` for each link."""

    def __init__(self, table: MemberTable, watches: dict[NodeId, LinkWatch], config: ProberConfig, rng: Random) -> None:
        self.me = table.me
        self._table = table
        self._config = config
        self._rng = rng
        self.watches = watches
        self.health = 0  # Lifeguard's local health score: 0 is healthy, and timeouts are multiplied by 1 + health
        self._health_min = 0
        self._number = 0  # sequence number of the last probe or inquiry
        self._successor: NodeId | None = None

    def number(self) -> int:
        """Return a new number, which matches a probe or an inquiry with its answers."""
        self._number += 1
        return self._number

    def stretched(self, ms: int) -> int:
        """Convert a timeout to nanoseconds, and lengthen it while this node is slow."""
        return ms * MILLISECOND * (1 + self.health)

    def worsen(self, steps: int = 1) -> None:
        """Raise the health score, after evidence that this node is slow."""
        self.health = min(self._config.health_max, self.health + steps)

    def recover(self) -> None:
        """Lower the health score by one step."""
        self.health = max(self._health_min, self.health - 1)

    def expect_slow_peers(self, are_expected: bool) -> None:
        """Keep the health score in the upper half of its range, or let it recover again."""
        self._health_min = self._config.health_max // 2 if are_expected else 0

    # -- links -------------------------------------------------------------------------------------------------------

    def on_link_up(self, peer: NodeId, rtt_ns: int, now: int) -> list[ProberEffect]:
        watch = self.watches[peer] = LinkWatch(peer, rtt_ns, now, asks_first=self.me < peer)
        return [*self._choose_successor(now), self._arm_idle(watch, now)]

    def on_link_closed(self, peer: NodeId, verdict: str, now: int) -> list[ProberEffect]:
        """Stop watching ``peer``. The nodes that wait for an indirect probe of it receive ``verdict``."""
        watch = self.watches.pop(peer, None)
        if watch is None:
            return []
        return [CancelTimer(("swim", "watch", peer)), *self._answer(watch, verdict), *self._choose_successor(now)]

    def on_leave(self) -> list[ProberEffect]:
        out: list[ProberEffect] = []
        for peer in self.watches:
            out += [CancelTimer(("swim", "watch", peer)), CancelTimer(("swim", "ask", peer))]
        return out

    def on_late(self, by_ns: int, now: int) -> list[ProberEffect]:
        """Restart the outstanding probes after this node's loop was blocked, since their answers may be unread."""
        late_ns = self._config.late_ms * MILLISECOND
        if by_ns < late_ns:
            return []
        self.worsen(1 + by_ns // (10 * late_ns))
        out: list[ProberEffect] = []
        for watch in self.watches.values():
            if watch.stage is not QUIET:
                out += self._probe(watch, now)
        return out

    # -- how often ---------------------------------------------------------------------------------------------------

    def _choose_successor(self, now: int) -> list[ProberEffect]:
        """Choose the next key among the peers that accept frequent probes."""
        willing = [peer for peer, watch in self.watches.items() if not watch.peer_pace.interval_min_ms]
        self._successor = min(willing, key=lambda peer: (peer < self.me, peer), default=None)
        out: list[ProberEffect] = []
        for watch in self.watches.values():
            if watch.own_pace.is_spare and not self._is_spare(watch) and watch.stage is QUIET:
                # The link is no longer spare, and only a probe carries that to its other end.
                out += self._probe(watch, now)
        return out

    def _is_spare(self, watch: LinkWatch) -> bool:
        return len(self.watches) > RING_LINKS and watch.peer != self._successor

    def _pace(self, watch: LinkWatch) -> Pace:
        return Pace(self._is_spare(watch), self._config.interval_min_ms)

    def _interval_min_ms(self, watch: LinkWatch) -> int:
        return max(self._config.interval_min_ms, watch.peer_pace.interval_min_ms)

    def _interval_ns(self, watch: LinkWatch) -> int:
        """How long this peer may be silent before it is probed."""
        config = self._config
        shortest_ns = config.quiet_ns(self._table.size)
        if watch.may_have_failed:
            return shortest_ns
        spare_links = len(self.watches) - RING_LINKS
        sharing = RING_LINKS if spare_links > 0 else 1  # links that share one probe in each ``quiet_ms``
        if watch.peer_pace.is_spare and self._is_spare(watch):
            sharing = max(sharing, spare_links)
        stretched_ms = min(sharing * config.quiet_ms, config.interval_max_ms)
        return max(shortest_ns, stretched_ms * MILLISECOND, self._interval_min_ms(watch) * MILLISECOND)

    def _probe_at(self, watch: LinkWatch) -> int:
        turn_ns = 0 if watch.asks_first else self._config.second_ms * MILLISECOND
        return watch.heard + self._interval_ns(watch) + turn_ns

    def doubt(self, watch: LinkWatch, now: int) -> list[ProberEffect]:
        """Probe this peer at the shortest interval, because it may have failed."""
        if watch.stage is not QUIET or watch.may_have_failed:
            return []
        watch.may_have_failed = True
        return [self._arm_idle(watch, now)]

    # -- asking ------------------------------------------------------------------------------------------------------

    def _timeout(self, watch: LinkWatch) -> int:
        low = self._config.probe_floor_ms * MILLISECOND
        high = self._config.probe_cap_ms * MILLISECOND
        if self._interval_min_ms(watch):
            low = high  # a radio that has gone to sleep takes much longer than its last round trip
        return min(high, max(low, watch.timeout_ns)) * (1 + self.health)

    def _arm(self, watch: LinkWatch, after_ns: int, now: int) -> SetTimer:
        watch.due = now + after_ns
        return SetTimer(("swim", "watch", watch.peer), after_ns)

    def _arm_idle(self, watch: LinkWatch, now: int) -> SetTimer:
        return self._arm(watch, max(0, self._probe_at(watch) - now), now)

    def _send_probe(self, watch: LinkWatch, number: int) -> Send:
        watch.own_pace = self._pace(watch)
        return Send(watch.peer, Probe(number, *watch.own_pace))

    def _probe(self, watch: LinkWatch, now: int) -> list[ProberEffect]:
        number = self.number()
        watch.probed(number, now)
        watch.asks_first = False
        return [self._send_probe(watch, number), self._arm(watch, self._timeout(watch), now)]

    def on_due(self, peer: NodeId, now: int) -> list[ProberEffect]:
        """Handle the timer of a link: if the peer is still silent, escalate to the next stage."""
        watch = self.watches.get(peer)
        if watch is None:
            return []
        if watch.stage is not QUIET and now - watch.due > self._config.late_ms * MILLISECOND:
            return self._probe(watch, now)  # this node was paused, so the silence is no evidence
        match watch.stage:
            case Stage.QUIET:
                if now < self._probe_at(watch):
                    return [self._arm_idle(watch, now)]
                return self._probe(watch, now)
            case Stage.SUSPECTED:
                if self._table.is_alive(peer) and self._is_silent(watch, now):
                    return [CloseLink(peer, "timeout")]  # it has refuted through others, so only this link is broken
                probe, _timer = self._probe(watch, now)
                watch.stage = SUSPECTED
                return [probe, self._arm(watch, self._config.quiet_ms * MILLISECOND, now)]
            case Stage.PROBED:
                return self._ask_others(watch, now)
            case Stage.ASKED:
                if "alive" in watch.verdicts.values() or not self._table.is_present(peer):
                    # There is no member to suspect: others reach it, or it is absent already. The link may be broken.
                    return [CloseLink(peer, "timeout")] if self._is_silent(watch, now) else self._probe(watch, now)
                watch.stage = SUSPECTED
                return [Silent(peer), self._arm(watch, self._config.quiet_ms * MILLISECOND, now)]
            case _:
                assert_never(watch.stage)

    def _is_silent(self, watch: LinkWatch, now: int) -> bool:
        """Whether the link has been silent for long enough to be replaced, even if its peer is alive."""
        return watch.is_silent(self.stretched(self._config.link_silent_ms), now)

    def _ask_others(self, watch: LinkWatch, now: int) -> list[ProberEffect]:
        """Probe again, directly and through k other peers (SWIM, section 4.1)."""
        others = [peer for peer in self.watches if peer != watch.peer and self._table.is_present(peer)]
        chosen = self._rng.sample(others, min(self._config.indirect_peers, len(others)))
        out = self._probe(watch, now)
        watch.stage = ASKED
        watch.verdicts = dict.fromkeys(chosen)
        out += [Send(peer, ProbeFor(watch.number, watch.peer)) for peer in chosen]
        for other in self.watches.values():  # a partition breaks many links at once
            out += self.doubt(other, now)
        return [*out, self._arm(watch, self._config.indirect_factor * self._timeout(watch), now)]

    # -- answers -----------------------------------------------------------------------------------------------------

    def heard(self, peer: NodeId, now: int) -> list[ProberEffect]:
        """Record that data has arrived from ``peer``. Any data proves that it is alive, not only an answer."""
        watch = self.watches.get(peer)
        if watch is None:
            return []
        watch.heard = now
        watch.may_have_failed = False
        if watch.stage is QUIET and not watch.askers:
            return []  # the usual case; the timer need not move, since ``on_due`` reads ``heard``
        out = self._answer(watch, "alive")
        if watch.stage is not QUIET:
            watch.stage = QUIET
            out.append(self._arm_idle(watch, now))
        return out

    def on_probe(self, peer: NodeId, probe: Probe, now: int) -> list[ProberEffect]:
        """Answer a probe, and adopt the pace that the peer asks for."""
        out: list[ProberEffect] = [Send(peer, ProbeAck(probe.number))]
        watch = self.watches.get(peer)
        if watch is None:
            return out
        # The next probe is this end's turn. If both ends probed at once, their keys break the tie.
        crossed = now - watch.probed_at < self._config.quiet_ms * MILLISECOND
        watch.asks_first = self.me < peer if crossed else True
        pace = Pace(probe.is_spare, probe.interval_min_ms)
        if pace != watch.peer_pace:
            watch.peer_pace = pace
            out += self._choose_successor(now)
        if watch.stage is not QUIET:
            return out
        # If the peer's interval is the shorter one, the turn of this end never comes. But only its own probes measure
        # the round trip and carry its pace, so it sends one when either is out of date.
        is_rtt_old = now - watch.probed_at > RTT_INTERVALS * self._interval_ns(watch)
        if is_rtt_old or watch.own_pace != self._pace(watch):
            return out + self._probe(watch, now)
        return [*out, self._arm_idle(watch, now)]

    def on_ack(self, peer: NodeId, number: int, now: int) -> None:
        if (watch := self.watches.get(peer)) and watch.answered(number, now):
            self.recover()

    def on_verdict(self, peer: NodeId, number: int, target: NodeId, verdict: str) -> None:
        """Record the result of the indirect probe of ``target`` that ``peer`` has made."""
        watch = self.watches.get(target)
        if watch and watch.stage is ASKED and watch.number == number and peer in watch.verdicts:
            watch.verdicts[peer] = verdict

    # -- for others --------------------------------------------------------------------------------------------------

    def ask_for(self, peer: NodeId, number: int, watch: LinkWatch, now: int) -> list[ProberEffect]:
        """Probe the link of ``watch`` on behalf of ``peer``, which gets no answer from that member."""
        if len(watch.askers) >= self._config.askers_max:
            return [Send(peer, ProbeVerdict(number, watch.peer, "silent"))]
        watch.askers[peer, number] = None
        own = self.number()
        watch.probed_for(own, now)
        return [self._send_probe(watch, own), SetTimer(("swim", "ask", watch.peer), self._timeout(watch))]

    def on_ask_due(self, target: NodeId, now: int) -> list[ProberEffect]:
        """Report that an indirect probe of ``target`` has timed out. Keep probing it, since the askers rely on that."""
        watch = self.watches.get(target)
        return [] if watch is None else [*self._answer(watch, "silent"), *self.doubt(watch, now)]

    def _answer(self, watch: LinkWatch, verdict: str) -> list[ProberEffect]:
        """Send ``verdict`` to all nodes that wait for an indirect probe of this peer."""
        if not watch.askers:
            return []
        out: list[ProberEffect] = [CancelTimer(("swim", "ask", watch.peer))] if verdict != "silent" else []
        for peer, number in watch.askers:
            if peer in self.watches:
                out.append(Send(peer, ProbeVerdict(number, watch.peer, verdict)))
        watch.askers = {}
        return out
