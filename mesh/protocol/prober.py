"""Probes a linked member that has been silent for a while (SWIM, section 4.1).

Directly first, then again and through others, then it is for membership to suspect, while the asking goes on. Beyond
the paper: what counts is a link and not a member, time-outs follow each link's round trip (RFC 6298), and a node that
ran late itself asks again before it doubts anybody (Lifeguard's local health, Dadgar et al. 2017, arXiv:1707.00788).
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import TypeAlias, assert_never

from mesh.base.messages import Probe, ProbeAck, ProbeFor, ProbeVerdict
from mesh.protocol.effects import CancelTimer, CloseLink, Effect, Send, SetTimer
from mesh.protocol.members import MemberTable
from mesh.protocol.watch import ASKED, QUIET, SUSPECTED, Stage, Watch
from mesh.transport.base import MILLISECOND
from mesh.transport.identity import NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class ProberConfig:
    """Settings of the probes that check whether a silent peer is alive."""

    # Milliseconds of silence after which a peer is probed. With the default, a frozen node is detected in 2 to 2.5 s.
    quiet_ms: int = 400
    # Replaces `quiet_ms` above `many_members`, where about a dozen peers watch each node. The default sends a third of
    # the probes, and still detects a frozen node within 3 s.
    quiet_many_ms: int = 1200
    # The number of members above which `quiet_many_ms` applies.
    many_members: int = 32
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

    def quiet_ns(self, members: int) -> int:
        """How long a peer may be silent before it is probed, in a mesh of so many."""
        return MILLISECOND * (max(self.quiet_ms, self.quiet_many_ms) if members > self.many_members else self.quiet_ms)


@dataclass(frozen=True, slots=True)
class Silent:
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
        return [self._arm(watch, self._quiet_ns(watch), now)]

    def on_link_closed(self, peer: NodeId, verdict: str) -> list[ProberEffect]:
        """``verdict`` is what those who asked about ``peer`` are told."""
        watch = self.watches.pop(peer, None)
        return [] if watch is None else [CancelTimer(("swim", "watch", peer)), *self._answer(watch, verdict)]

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

    # -- asking ------------------------------------------------------------------------------------------------------

    def _quiet_ns(self, watch: Watch) -> int:
        config = self._config
        return config.quiet_ns(self._table.size) + (0 if watch.asks_first else config.second_ms * MILLISECOND)

    def _timeout(self, watch: Watch) -> int:
        low, high = self._config.probe_floor_ms * MILLISECOND, self._config.probe_cap_ms * MILLISECOND
        return min(high, max(low, watch.timeout_ns)) * (1 + self.health)

    def _arm(self, watch: Watch, after_ns: int, now: int) -> SetTimer:
        watch.due = now + after_ns
        return SetTimer(("swim", "watch", watch.peer), after_ns)

    def _probe(self, watch: Watch, now: int) -> list[ProberEffect]:
        number = self.number()
        watch.probed(number, now)
        watch.asks_first = False
        return [Send(watch.peer, Probe(number)), self._arm(watch, self._timeout(watch), now)]

    def on_due(self, peer: NodeId, now: int) -> list[ProberEffect]:
        """The timer of ``peer``'s watch rang."""
        watch = self.watches.get(peer)
        if watch is None:
            return []
        if now - watch.due > self._config.late_ms * MILLISECOND:
            return self._probe(watch, now)  # we slept, not they: ask again before doubting
        match watch.stage:
            case Stage.QUIET:
                quiet_ns = self._quiet_ns(watch)
                if now - watch.heard < quiet_ns:
                    return [self._arm(watch, watch.heard + quiet_ns - now, now)]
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
        return now - watch.heard > self.stretched(self._config.link_silent_ms)

    def _ask_others(self, watch: Watch, now: int) -> list[ProberEffect]:
        """No answer: ask again, and through k others (SWIM 4.1)."""
        others = [peer for peer in self.watches if peer != watch.peer and self._table.is_present(peer)]
        chosen = self._rng.sample(others, min(self._config.indirect_peers, len(others)))
        out = self._probe(watch, now)
        watch.stage, watch.verdicts = ASKED, dict.fromkeys(chosen)
        out += [Send(peer, ProbeFor(watch.number, watch.peer)) for peer in chosen]
        return [*out, self._arm(watch, self._config.indirect_factor * self._timeout(watch), now)]

    # -- answers -----------------------------------------------------------------------------------------------------

    def heard(self, peer: NodeId, now: int) -> list[ProberEffect]:
        """Any byte is a sign of life."""
        watch = self.watches.get(peer)
        if watch is None:
            return []
        watch.heard = now
        if watch.stage is QUIET and not watch.askers:
            return []  # the usual case; the timer looks at ``heard`` when it rings
        out = self._answer(watch, "alive")
        if watch.stage is not QUIET:
            watch.stage = QUIET
            out.append(self._arm(watch, self._quiet_ns(watch), now))
        return out

    def on_probe(self, peer: NodeId, number: int, now: int) -> Send:
        """``peer`` wants to know whether this node lives. Next time it is this end's turn to ask; who asked at the
        same time go by their keys."""
        if watch := self.watches.get(peer):
            crossed = now - watch.probed_at < self._config.quiet_ms * MILLISECOND
            watch.asks_first = self.me < peer if crossed else True
        return Send(peer, ProbeAck(number))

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
        return [Send(watch.peer, Probe(own)), SetTimer(("swim", "ask", watch.peer), self._timeout(watch))]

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
