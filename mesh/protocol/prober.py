"""Probes a linked member that has been silent for a while (SWIM, section 4.1).

Directly first, then again and through others, then it is for membership to suspect, while the asking goes on. Beyond
the paper: what counts is a link and not a member, time-outs follow each link's round trip (RFC 6298), and a node that
ran late itself asks again before it doubts anybody (Lifeguard's local health, Dadgar et al. 2017, arXiv:1707.00788).

The cost of idle links does not grow with their number. Each node has its link to the next key probed often, so in a
full mesh these links form a ring, which every cut crosses. Links that both ends call spare share
the probes of one link. After a missed answer all links are probed, and after a rumour the one to its subject.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import TypeAlias, assert_never

from msgspec import Struct

from mesh.base.messages import PROBE_INTERVAL_MS_MAX, Probe, ProbeAck, ProbeFor, ProbeVerdict
from mesh.protocol.effects import CancelTimer, CloseLink, Effect, Send, SetTimer
from mesh.protocol.members import MemberTable
from mesh.protocol.watch import ASKED, QUIET, SUSPECTED, Pace, Stage, Watch
from mesh.transport.base import MILLISECOND
from mesh.transport.identity import NodeId

RING_LINKS = 2  # of a node, on average: the one that it chose, and one that a peer chose
RTT_INTERVALS = 10  # an end whose peer always asks first measures the round trip after so many intervals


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
            raise ValueError(f"need 0 < probe_floor_ms <= probe_cap_ms, got {self}")
        if self.quiet_ms <= 0:
            raise ValueError(f"need quiet_ms > 0, got {self}")
        if not 0 <= self.interval_min_ms <= PROBE_INTERVAL_MS_MAX:
            raise ValueError(f"need 0 <= interval_min_ms <= {PROBE_INTERVAL_MS_MAX}, got {self}")

    def quiet_ns(self, members: int) -> int:
        """How long a peer may be silent before it is probed, in a mesh of so many."""
        return MILLISECOND * (max(self.quiet_ms, self.quiet_many_ms) if members > self.many_members else self.quiet_ms)


class Silent(Struct, frozen=True):
    """Neither a link's peer nor anybody who was asked about it says that it lives: membership shall suspect it."""

    member: NodeId


ProberEffect: TypeAlias = Effect | Silent


class Prober:
    """One ``Watch`` a link, which goes with it. ``health`` is Lifeguard's awareness of oneself: 0 is healthy, and
    every time-out is stretched by 1 + health."""

    def __init__(self, table: MemberTable, config: ProberConfig, rng: Random) -> None:
        self.me, self._table, self._config, self._rng = table.me, table, config, rng
        self.watches: dict[NodeId, Watch] = {}
        self.health = 0
        self._number = 0
        self._successor: NodeId | None = None

    def number(self) -> int:
        """A fresh one, for a question."""
        self._number += 1
        return self._number

    def stretched(self, ms: int) -> int:
        """``ms`` in ns, and longer while this node distrusts itself."""
        return ms * MILLISECOND * (1 + self.health)

    def worsen(self, steps: int = 1) -> None:
        """This node was slow."""
        self.health = min(self._config.health_max, self.health + steps)

    def recover(self) -> None:
        """This node was not."""
        self.health = max(0, self.health - 1)

    # -- links -------------------------------------------------------------------------------------------------------

    def on_link_up(self, peer: NodeId, rtt_ns: int, now: int) -> list[ProberEffect]:
        watch = self.watches[peer] = Watch(peer, rtt_ns, now, asks_first=self.me < peer)
        return [*self._choose_successor(now), self._arm_idle(watch, now)]

    def on_link_closed(self, peer: NodeId, verdict: str, now: int) -> list[ProberEffect]:
        """``verdict`` is what those who asked about ``peer`` are told."""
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
        """Our own loop slept: what we did not hear in that time says nothing about others. Listen anew."""
        late_ns = self._config.late_ms * MILLISECOND
        if by_ns < late_ns:
            return []
        self.worsen(1 + by_ns // (10 * late_ns))
        return [each for watch in self.watches.values() if watch.stage is not QUIET
                for each in self._probe(watch, now)]  # fmt: skip

    # -- how often ---------------------------------------------------------------------------------------------------

    def _choose_successor(self, now: int) -> list[ProberEffect]:
        """Take the next key among the peers that accept frequent probes. A link that is no longer spare is probed at
        once, since its other end has to know."""
        willing = [peer for peer, watch in self.watches.items() if not watch.peer_pace.interval_min_ms]
        self._successor = min(willing, key=lambda peer: (peer < self.me, peer), default=None)
        out: list[ProberEffect] = []
        for watch in self.watches.values():
            if watch.own_pace.is_spare and not self._is_spare(watch) and watch.stage is QUIET:
                out += self._probe(watch, now)
        return out

    def _is_spare(self, watch: Watch) -> bool:
        return len(self.watches) > RING_LINKS and watch.peer != self._successor

    def _pace(self, watch: Watch) -> Pace:
        return Pace(self._is_spare(watch), self._config.interval_min_ms)

    def _interval_min_ms(self, watch: Watch) -> int:
        return max(self._config.interval_min_ms, watch.peer_pace.interval_min_ms)

    def _interval_ns(self, watch: Watch) -> int:
        """How long this peer may be silent before it is probed."""
        config = self._config
        shortest_ns = config.quiet_ns(self._table.size)
        if watch.is_doubted:
            return shortest_ns
        spare_links = len(self.watches) - RING_LINKS
        sharing = RING_LINKS if spare_links > 0 else 1  # so many links share one probe in each ``quiet_ms``
        if watch.peer_pace.is_spare and self._is_spare(watch):
            sharing = max(sharing, spare_links)
        stretched_ms = min(sharing * config.quiet_ms, config.interval_max_ms)
        return max(shortest_ns, stretched_ms * MILLISECOND, self._interval_min_ms(watch) * MILLISECOND)

    def _probe_at(self, watch: Watch) -> int:
        turn_ns = 0 if watch.asks_first else self._config.second_ms * MILLISECOND
        return watch.heard + self._interval_ns(watch) + turn_ns

    def doubt(self, watch: Watch, now: int) -> list[ProberEffect]:
        """This peer may have failed: do not wait for its turn."""
        if watch.stage is not QUIET or watch.is_doubted:
            return []
        watch.is_doubted = True
        return [self._arm_idle(watch, now)]

    # -- asking ------------------------------------------------------------------------------------------------------

    def _timeout(self, watch: Watch) -> int:
        low, high = self._config.probe_floor_ms * MILLISECOND, self._config.probe_cap_ms * MILLISECOND
        if self._interval_min_ms(watch):
            low = high  # a radio that has gone to sleep takes much longer than its last round trip
        return min(high, max(low, watch.timeout_ns)) * (1 + self.health)

    def _arm(self, watch: Watch, after_ns: int, now: int) -> SetTimer:
        watch.due = now + after_ns
        return SetTimer(("swim", "watch", watch.peer), after_ns)

    def _arm_idle(self, watch: Watch, now: int) -> SetTimer:
        return self._arm(watch, max(0, self._probe_at(watch) - now), now)

    def _question(self, watch: Watch, number: int) -> Send:
        watch.own_pace = self._pace(watch)
        return Send(watch.peer, Probe(number, *watch.own_pace))

    def _probe(self, watch: Watch, now: int) -> list[ProberEffect]:
        number = self.number()
        watch.probed(number, now)
        watch.asks_first = False
        return [self._question(watch, number), self._arm(watch, self._timeout(watch), now)]

    def on_due(self, peer: NodeId, now: int) -> list[ProberEffect]:
        """The timer of ``peer``'s watch rang."""
        watch = self.watches.get(peer)
        if watch is None:
            return []
        if now - watch.due > self._config.late_ms * MILLISECOND:
            return self._probe(watch, now)  # we slept, not they: ask again before doubting
        match watch.stage:
            case Stage.QUIET:
                if now < self._probe_at(watch):
                    return [self._arm_idle(watch, now)]
                return self._probe(watch, now)
            case Stage.SUSPECTED:
                if self._table.is_alive(peer) and self._is_silent(watch, now):
                    return [CloseLink(peer, "timeout")]  # it refuted, so others reach it
                out = self._probe(watch, now)
                watch.stage = SUSPECTED
                out[-1] = self._arm(watch, self._config.quiet_ms * MILLISECOND, now)
                return out
            case Stage.PROBED:
                return self._ask_others(watch, now)
            case Stage.ASKED:
                if "alive" in watch.verdicts.values() or not self._table.is_present(peer):
                    return [CloseLink(peer, "timeout")] if self._is_silent(watch, now) else self._probe(watch, now)
                watch.stage = SUSPECTED
                return [Silent(peer), self._arm(watch, self._config.quiet_ms * MILLISECOND, now)]
            case _:
                assert_never(watch.stage)

    def _is_silent(self, watch: Watch, now: int) -> bool:
        """For so long that, where the peer lives, this link does not: a new one is dialled."""
        return watch.is_silent(self.stretched(self._config.link_silent_ms), now)

    def _ask_others(self, watch: Watch, now: int) -> list[ProberEffect]:
        """No answer: ask again, and through k others (SWIM 4.1)."""
        others = [peer for peer in self.watches if peer != watch.peer and self._table.is_present(peer)]
        chosen = self._rng.sample(others, min(self._config.indirect_peers, len(others)))
        out = self._probe(watch, now)
        watch.stage, watch.verdicts = ASKED, dict.fromkeys(chosen)
        out += [Send(peer, ProbeFor(watch.number, watch.peer)) for peer in chosen]
        for other in self.watches.values():  # a cut takes many links at once
            out += self.doubt(other, now)
        return [*out, self._arm(watch, self._config.indirect_factor * self._timeout(watch), now)]

    # -- answers -----------------------------------------------------------------------------------------------------

    def heard(self, peer: NodeId, now: int) -> list[ProberEffect]:
        """Any byte is a sign of life."""
        watch = self.watches.get(peer)
        if watch is None:
            return []
        watch.heard = now
        watch.is_doubted = False
        if watch.stage is QUIET and not watch.askers:
            return []  # the usual case; the timer looks at ``heard`` when it rings
        out = self._answer(watch, "alive")
        if watch.stage is not QUIET:
            watch.stage = QUIET
            out.append(self._arm_idle(watch, now))
        return out

    def on_probe(self, peer: NodeId, probe: Probe, now: int) -> list[ProberEffect]:
        """``peer`` wants to know whether this node lives. Next time it is this end's turn to ask; who asked at the
        same time go by their keys."""
        out: list[ProberEffect] = [Send(peer, ProbeAck(probe.number))]
        watch = self.watches.get(peer)
        if watch is None:
            return out
        crossed = now - watch.probed_at < self._config.quiet_ms * MILLISECOND
        watch.asks_first = self.me < peer if crossed else True
        pace = Pace(probe.is_spare, probe.interval_min_ms)
        if pace != watch.peer_pace:
            watch.peer_pace = pace
            out += self._choose_successor(now)
        if watch.stage is not QUIET:
            return out
        # If the peer's interval is the shorter one, the turn of this end never comes.
        is_rtt_old = now - watch.probed_at > RTT_INTERVALS * self._interval_ns(watch)
        if is_rtt_old or watch.own_pace != self._pace(watch):
            return out + self._probe(watch, now)
        return [*out, self._arm_idle(watch, now)]

    def on_ack(self, peer: NodeId, number: int, now: int) -> None:
        """``peer`` answered a probe."""
        if (watch := self.watches.get(peer)) and watch.answered(number, now):
            self.recover()

    def on_verdict(self, peer: NodeId, number: int, target: NodeId, verdict: str) -> None:
        """``peer`` was asked about the silent ``target``."""
        watch = self.watches.get(target)
        if watch and watch.stage is ASKED and watch.number == number and peer in watch.verdicts:
            watch.verdicts[peer] = verdict

    # -- for others --------------------------------------------------------------------------------------------------

    def ask_for(self, peer: NodeId, number: int, watch: Watch, now: int) -> list[ProberEffect]:
        """``peer`` does not hear whom ``watch`` is about: ask for it, and tell."""
        if len(watch.askers) >= self._config.askers_max:
            return [Send(peer, ProbeVerdict(number, watch.peer, "silent"))]
        watch.askers[peer, number] = None
        own = self.number()
        watch.probed_for(own, now)
        return [self._question(watch, own), SetTimer(("swim", "ask", watch.peer), self._timeout(watch))]

    def on_ask_due(self, target: NodeId) -> list[ProberEffect]:
        """``target`` did not answer in time what was asked for others."""
        watch = self.watches.get(target)
        return [] if watch is None else self._answer(watch, "silent")

    def _answer(self, watch: Watch, verdict: str) -> list[ProberEffect]:
        """Tell everybody who asked about this peer."""
        if not watch.askers:
            return []
        out: list[ProberEffect] = [CancelTimer(("swim", "ask", watch.peer))] if verdict != "silent" else []
        for peer, number in watch.askers:
            if peer in self.watches:
                out.append(Send(peer, ProbeVerdict(number, watch.peer, verdict)))
        watch.askers = {}
        return out
