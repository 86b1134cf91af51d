"""Detects which members are alive: SWIM (Das et al. 2002) with Lifeguard (Dadgar et al. 2017).

There are two detectors. The first reacts to a closed link, since the system closes the connections of a process that
dies. The member is dialled again, and the peers are asked whether they reach it (``inquiries.py``). If none does and
the dial is refused, it is down within a round trip.

The second reacts to silence, as of a frozen process or a pulled cable. The peer is probed directly and then through
others (``prober.py``). After that it is suspected, and has some time to refute that (``suspicion.py``). Unlike in the
paper, a node probes only the peers that it has a link to.

``roster.py`` floods the results. This module connects these parts.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from random import Random
from typing import TypeAlias, assert_never, cast, get_args

from gossamer.mesh.base.messages import Departed, Probe, ProbeAck, ProbeFor, ProbeVerdict, Records, Rumour
from gossamer.mesh.protocol.effects import (
    Announce,
    CancelTimer,
    CloseLink,
    DialRefused,
    Effect,
    Emit,
    Expel,
    Heard,
    Leave,
    LinkClosed,
    LinkUp,
    LoopLate,
    Received,
    Send,
    SetTimer,
    Started,
    TimerFired,
    Unreachable,
)  # fmt: skip
from gossamer.mesh.protocol.facts import MemberDown
from gossamer.mesh.protocol.inquiries import Finding, Inquiries, InquiryEffect, InquiryEnded
from gossamer.mesh.protocol.members import (
    ALIVE,
    DOWN,
    LEFT,
    SUSPECT,
    Member,
    MemberChanged,
    MemberDeparted,
    MemberForgotten,
    MemberView,
)
from gossamer.mesh.protocol.partition import HEALED, SUSPECTED, PartitionConfig, PartitionWatch
from gossamer.mesh.protocol.prober import LinkWatch, Prober, ProberConfig, ProberEffect, Silent
from gossamer.mesh.protocol.record import Keeping, MemberRecord
from gossamer.mesh.protocol.roster import GATHER, Accused, Roster, RosterEffect
from gossamer.mesh.protocol.suspicion import SuspicionConfig, Suspicions
from gossamer.transport.base import MILLISECOND, SECOND
from gossamer.transport.identity import Identity, Mesh, NodeId

Event: TypeAlias = (
    Started | LinkUp | LinkClosed | DialRefused | Received | Heard | TimerFired | LoopLate | Announce | Expel | Leave
    | Unreachable
)  # fmt: skip
type SwimEffect = Effect | MemberChanged | MemberDeparted | MemberForgotten

TICK = ("swim", "tick")
# The most frequent effects. ``_process`` passes them on before it tries its slower ``match``.
PLAIN = frozenset({Send, SetTimer, CancelTimer})
# After a peer has reported that it reaches a member, this node does not ask about that member for this time. That is
# safe because the peer probes the member, and would flood its failure.
VOUCHED_NS = 60 * SECOND
# A node counts as busy for this multiple of each delay of its event loop, so a single short stall is soon forgotten.
BUSY_FACTOR = 20
BUSY_NS_MAX = 10 * SECOND
REFUTABLE = (SUSPECT, DOWN)  # the states that a member has to refute if it is alive


@dataclass(frozen=True, slots=True, kw_only=True)
class SwimConfig:
    """Settings of membership and failure detection (SWIM)."""

    # Milliseconds to find out whether a member is still reachable after its link closed, however long the new
    # connection attempt takes. With the default, a killed process is detected in 0.5 s.
    inquiry_ms: int = 400
    # Milliseconds without a link to a member, after which this node asks its peers whether they reach it.
    unlinked_ms: int = 3000
    # `unlinked_ms` applies only up to this many other members. In a larger mesh it is normal to have no link.
    unlinked_members_max: int = 12
    # Milliseconds for which this node reports a closed link to the peers that ask about that member.
    closed_memory_ms: int = 5000
    # A report that a member is down is not believed if this node heard from it within this many milliseconds, or
    # has not probed its link for half as long.
    fresh_ms: int = 1000
    # Seconds after which an absent member is removed from the member table.
    forget_s: int = 7 * 24 * 3600
    # The same for a member without a disk, which has another id in its next run.
    forget_diskless_s: int = 1800
    # Members in the table. When it is full, the member that has been down longest is removed first.
    members_max: int = 4096
    # Milliseconds between periodic checks of the member table.
    tick_ms: int = 1000
    # Probes of silent peers.
    prober: ProberConfig = field(default_factory=ProberConfig)
    # The time from a suspicion until a member is declared down.
    suspicion: SuspicionConfig = field(default_factory=SuspicionConfig)
    # The detection of network partitions.
    partition: PartitionConfig = field(default_factory=PartitionConfig)

    def __post_init__(self) -> None:
        if self.members_max < 2 or self.tick_ms <= 0:
            raise ValueError(f"members_max must be at least 2 and tick_ms positive, got {self}")


Message: TypeAlias = Probe | ProbeAck | ProbeFor | ProbeVerdict | Records | Departed | Rumour


class Swim:
    """One node's view of the members. ``handle`` returns effects, and the changes of members for the overlay."""

    handles = get_args(Message)

    def __init__(
        self, identity: Identity, mesh: Mesh, config: SwimConfig, rng: Random, *, name: str, incarnation: int,
        durable: bool,
        is_guest: bool = False,
        boot: bytes = b"",
        machine: str = "",
        keeping: Keeping = "yes",
        allows_exec: bool = False,
        is_connecting: Callable[[NodeId], bool] = lambda member: False,
    ) -> None:  # fmt: skip
        self._config = config
        self._is_connecting = is_connecting  # see ``Stack``
        self.me = identity.id
        self._watches: dict[NodeId, LinkWatch] = {}  # one for each link; only the prober adds and removes them
        self._roster = Roster(
            identity,
            mesh,
            name=name,
            incarnation=incarnation,
            durable=durable,
            is_guest=is_guest,
            boot=boot,
            machine=machine,
            keeping=keeping,
            allows_exec=allows_exec,
            members_max=config.members_max,
            peers=self._watches,
        )
        self.table = self._roster.table
        self.outdated = self._roster.outdated
        self._prober = Prober(self.table, self._watches, config.prober, rng)
        self._late_ns = config.prober.late_ms * MILLISECOND
        self._inquiries = Inquiries(
            number=self._prober.number,
            wait_ns=lambda: self._prober.stretched(config.inquiry_ms),
            is_heard=lambda peer, now: now - self._watches[peer].heard < config.fresh_ms * MILLISECOND,
            memory_ns=config.closed_memory_ms * MILLISECOND,
            late_ns=self._late_ns,
        )
        self._suspicions = Suspicions(config.suspicion)
        self._partition = PartitionWatch(config.partition)
        self._vouched: dict[NodeId, int] = {}  # when a peer last reported reaching each member that has no link
        self._busy_until = 0
        self._started = False

    def admit_only(self, admits: Callable[[MemberRecord], bool]) -> None:
        """From now on, ignore the records for which ``admits`` is false."""
        self._roster.admits = admits

    # -- queries -----------------------------------------------------------------------------------------------------

    @property
    def incarnation(self) -> int:
        return self._roster.incarnation

    @property
    def health(self) -> int:
        """Lifeguard's local health: above 0 while this node is slow."""
        return self._prober.health

    def is_busy(self, now: int) -> bool:
        """Whether this node's event loop was late recently. Unlike ``health``, an answered probe does not reset it."""
        return now < self._busy_until

    def rtt_ns(self, peer: NodeId) -> int:
        """Return the smoothed round-trip time to a linked peer, or a cautious estimate for another node."""
        watch = self._watches.get(peer)
        return watch.rtt_ns if watch else 50 * MILLISECOND

    def views(self) -> list[MemberView]:
        """Return all members including this node, sorted by name and key."""
        return [*map(self.view, self.table.by_name())]

    def view(self, member: Member) -> MemberView:
        watch = self._watches.get(member.record.node)
        if watch:
            return member.view(watch.rtt_ns / MILLISECOND)
        return member.view(0.0 if member.record.node == self.me else None)

    def explain(self) -> dict[str, object]:
        """Return the running probes, suspicions and inquiries as plain values."""
        return {
            "health": self._prober.health,
            "linked": {str(peer): watch.stage.name.lower() for peer, watch in sorted(self._watches.items())},
            "suspected": [str(member) for member in sorted(self._suspicions)],
            "asking_about": [str(member) for member in sorted(self._inquiries)],
        }

    # -- the machine -------------------------------------------------------------------------------------------------

    def handle(self, event: Event, now: int) -> list[SwimEffect]:
        if type(event) is Received:
            return self._heard(event.peer, now) + self._on_message(event.peer, cast(Message, event.message), now)
        if type(event) is TimerFired:
            return self._on_timer(event.key, now)
        if type(event) is Heard:
            return self._heard(event.peer, now)
        match event:
            case Started(addresses):
                return self._on_started(addresses, now)
            case Unreachable(member, is_relayed):
                if is_relayed and (known := self.table.get(member)) is not None:
                    return self._inquire(known, now, redial=False)
                return self._suspect(member, now)
            case LinkUp(peer, rtt_ns):
                return self._on_link_up(peer, rtt_ns, now)
            case LinkClosed(peer, cause):
                return self._on_link_closed(peer, cause, now)
            case DialRefused(member, refused):
                return self._on_dial_refused(member, refused, now)
            case LoopLate(by_ns):
                return self._on_late(by_ns, now)
            case Announce(status, keeping):
                return self._process(self._roster.announce(status, now, keeping), now)
            case Expel(member):
                return self._process(self._roster.expel(member, now), now)
            case Leave():
                return self._on_leave(now)
            case _:
                assert_never(event)

    def _on_message(self, peer: NodeId, message: Message, now: int) -> list[SwimEffect]:
        match message:
            case Probe():
                return self._process(self._prober.on_probe(peer, message, now), now)
            case ProbeAck():
                self._prober.on_ack(peer, message.number, now)
                return []
            case Records(raws, table):
                news = self._roster.on_records(peer, raws, now, self.is_busy(now))
                return self._process(news, now) + self._roster.compare(peer, table)
            case Departed(raws):
                return self._process(self._roster.on_departed(peer, raws, now), now)
            case Rumour():
                return self._on_rumour(peer, message, now)
            case ProbeFor(number, target):
                return self._on_probe_for(peer, number, NodeId(target), now)
            case ProbeVerdict(number, target, verdict):
                return self._on_verdict(peer, number, NodeId(target), verdict, now)
            case _:
                assert_never(message)

    def _on_timer(self, key: object, now: int) -> list[SwimEffect]:
        match key:
            case ("swim", "watch", NodeId() as peer):
                return self._process(self._prober.on_due(peer, now), now)
            case ("swim", "gather"):
                return self._process(self._roster.flush(), now)
            case ("swim", "tick"):
                return self._on_tick(now)
            case ("swim", "suspect", NodeId() as member):
                return self._on_suspicion(member, now)
            case ("swim", "inquiry", NodeId() as target):
                return self._process(self._inquiries.on_due(target, now), now)
            case ("swim", "ask", NodeId() as target):
                return self._process(self._prober.on_ask_due(target, now), now)
            case _ if key == SUSPECTED:
                here = tuple(member.record.node for member in self.table if member.state.is_present)
                return [*self._partition.on_window(here)]
            case _ if key == HEALED:
                return [*self._partition.on_healed()]
            case _:
                return []

    # -- this node ---------------------------------------------------------------------------------------------------

    def _on_started(self, addresses: tuple[str, ...], now: int) -> list[SwimEffect]:
        if self._started and addresses == self._roster.addresses:
            return []
        if self._started:
            # The members accept new addresses only with a higher incarnation.
            return self._process(self._roster.publish(self.incarnation + 1, now, addresses=addresses), now)
        self._started = True
        out = self._process(self._roster.publish(self.incarnation, now, addresses=addresses), now)
        return [*out, SetTimer(TICK, self._config.tick_ms * MILLISECOND)]

    def _on_rumour(self, peer: NodeId, rumour: Rumour, now: int) -> list[SwimEffect]:
        if rumour.member == self.me and rumour.incarnation == self.incarnation:
            self._prober.worsen()  # being suspected suggests that this node is slow (Lifeguard)
        watch = self._watches.get(NodeId(rumour.member))
        heard = watch is not None and not watch.is_silent(self._config.fresh_ms * MILLISECOND, now)
        checks = [] if watch is None else self._prober.doubt(watch, now)
        return self._process([*checks, *self._roster.on_rumour(peer, rumour, now, heard=heard)], now)

    def _on_leave(self, now: int) -> list[SwimEffect]:
        out = self._process(self._roster.publish(self.incarnation, now, left=True), now)
        out += self._process(self._prober.on_leave(), now)
        out += [CancelTimer(("swim", "inquiry", target)) for target in self._inquiries]
        for member in [*self._suspicions]:
            out += self._suspicions.end(member)
        out += map(CancelTimer, (TICK, GATHER, SUSPECTED, HEALED))
        out += [CloseLink(peer, "left") for peer in self._watches]
        return out

    def _on_late(self, by_ns: int, now: int) -> list[SwimEffect]:
        """Extend the timeouts after this node's loop was blocked, since it could not read answers in that time."""
        self._busy_until = min(max(now, self._busy_until) + BUSY_FACTOR * by_ns, now + BUSY_NS_MAX)
        if by_ns < self._late_ns:
            return []
        return [*self._process(self._prober.on_late(by_ns, now), now), *self._suspicions.slept(by_ns, now)]

    # -- links -------------------------------------------------------------------------------------------------------

    def _on_link_up(self, peer: NodeId, rtt_ns: int, now: int) -> list[SwimEffect]:
        watched = self._process(self._prober.on_link_up(peer, rtt_ns, now), now)
        known = self._process(self._inquiries.on_link_up(peer), now)
        return [*known, *self._roster.greet(peer), *watched]

    def _on_link_closed(self, peer: NodeId, cause: str, now: int) -> list[SwimEffect]:
        if peer not in self._watches:
            return []
        unexpected = cause in ("closed", "timeout")
        if unexpected:
            self._inquiries.closed(peer, now)
        self._roster.lost(peer)
        self._vouched.clear()  # this may be the peer that vouched for them
        out = self._process(self._prober.on_link_closed(peer, "closed" if unexpected else "unlinked", now), now)
        if member := self.table.get(peer):
            member.unlinked_since = now
        out += self._process(self._inquiries.without(peer), now)
        if not unexpected or member is None or not member.state.is_present:
            return out
        return out + self._inquire(member, now, redial=True)

    def _on_dial_refused(self, member: NodeId, refused: bool, now: int) -> list[SwimEffect]:
        if member in self._watches:
            return []
        if refused:
            self.outdated.on_stopped(member)
        return self._process(self._inquiries.on_dialled(member, refused), now)

    def _inquire(self, member: Member, now: int, *, redial: bool) -> list[SwimEffect]:
        return self._process(self._inquiries.begin(member, self._watches, now, redial=redial), now)

    def _on_found(self, target: NodeId, finding: Finding, now: int) -> list[SwimEffect]:
        """Act on the result of an inquiry about ``target``."""
        match finding:
            case Finding.OPEN | Finding.WATCHED:
                return []
            case Finding.ALIVE:
                self._vouched[target] = now
                return []  # the overlay decides whether to dial it again
            case Finding.DEAD:
                return self._declare(target, "closed", now)
            case Finding.MUTE:
                down = self._declare(target, "closed", now)
                if down:
                    # Its host did not refuse the dial, so the cause may be a partition.
                    down += self._partition.on_gone(target, is_silent=False)
                return down
            case Finding.UNCLEAR:
                return self._suspect(target, now)
            case _:
                assert_never(finding)

    # -- signs of life ------------------------------------------------------------------------------------------------

    def _on_probe_for(self, peer: NodeId, number: int, target: NodeId, now: int) -> list[SwimEffect]:
        """``peer`` wants to know whether this node reaches ``target``."""
        if target == self.me:
            return [Send(peer, ProbeVerdict(number, target, "alive"))]
        if watch := self._watches.get(target):
            return self._process(self._prober.ask_for(peer, number, watch, now), now)
        closed = self._inquiries.has_closed(target, now)
        return [Send(peer, ProbeVerdict(number, target, "closed" if closed else "unlinked"))]

    def _on_verdict(self, peer: NodeId, number: int, target: NodeId, verdict: str, now: int) -> list[SwimEffect]:
        judged = self._inquiries.on_verdict(peer, number, target, verdict)
        if judged is not None:
            return self._process(judged, now)
        self._prober.on_verdict(peer, number, target, verdict)
        return []

    def _heard(self, peer: NodeId, now: int) -> list[SwimEffect]:
        news = self._prober.heard(peer, now)
        member = self.table.get(peer)
        out = self._process(news, now) if news else []
        if member is None or member.state not in REFUTABLE:
            return out
        watch = self._watches.get(peer)
        if watch is None:
            return out
        # The peer is alive, so this node will not declare it down. But only the peer can sign the record that convinces
        # the others, so it has to learn of the rumour.
        out += self._suspicions.end(peer)
        if now - watch.nudged >= self._config.prober.quiet_ms * MILLISECOND:
            watch.nudged = now
            out.append(Send(peer, self._roster.rumour_of(member)))
        return out

    # -- news ---------------------------------------------------------------------------------------------------------

    def _process(self, news: Iterable[RosterEffect | ProberEffect | InquiryEffect], now: int) -> list[SwimEffect]:
        """Act on the results of the roster, the prober and the inquiries. Effects for the runtime pass through."""
        out: list[SwimEffect] = []
        for effect in news:
            if effect.__class__ in PLAIN:
                out.append(effect)
                continue
            match effect:
                case MemberChanged():
                    out += self._on_member_changed(effect, now)
                case Accused(member):
                    out.append(self._set_deadline(member, now))
                case Silent(member):
                    out += self._suspect(member, now)
                case InquiryEnded(member, finding):
                    out += self._on_found(member, finding, now)
                case MemberForgotten(member):
                    self._partition.on_lost(member)
                    out.append(effect)
                case _:
                    out.append(effect)
        return out

    def _on_member_changed(self, changed: MemberChanged, now: int) -> list[SwimEffect]:
        """Report a change of the member table to observers, and cancel the timers that it makes obsolete."""
        node = changed.member
        was = changed.was
        state = changed.state
        member = self.table.get(node)
        assert member is not None
        out: list[SwimEffect] = [changed]
        if state is not SUSPECT and was is not None:
            out += self._suspicions.end(node)
        if state is ALIVE and was is not ALIVE:
            out.append(Emit(member.record.up))
            if was is None or not was.is_present:
                out += self._partition.on_back(node)
        elif not state.is_present and was is not None and was.is_present:
            out.append(Emit(MemberDown(node, member.record.name, member.cause)))
            out += self._process(self._inquiries.end(node), now)
            if member.cause == "timeout":
                out += self._partition.on_gone(node, is_silent=True)
        if state is LEFT:
            self._partition.on_lost(node)
        return out

    # -- suspicion ---------------------------------------------------------------------------------------------------

    def _suspect(self, target: NodeId, now: int) -> list[SwimEffect]:
        return self._process(self._roster.suspect(target, now), now)

    def _set_deadline(self, target: NodeId, now: int) -> SetTimer:
        """Set or update the deadline by which ``target`` must refute its suspicion."""
        member = self.table.get(target)
        assert member is not None
        return self._suspicions.doubt(
            target,
            now,
            accusers=len(member.accusers),
            others=self.table.others - 1,
            is_own=self.me in member.accusers,
            health=self._prober.health,
        )

    def _on_suspicion(self, target: NodeId, now: int) -> list[SwimEffect]:
        """Declare ``target`` down when its deadline has passed, unless it was heard since the suspicion began."""
        since = self._suspicions.due(target, now, self._late_ns)
        if not isinstance(since, int):
            return [since] if since else []
        watch = self._watches.get(target)
        if watch and watch.heard >= since:
            return []
        return self._declare(target, "timeout", now)

    def _declare(self, target: NodeId, cause: str, now: int) -> list[SwimEffect]:
        """Declare ``target`` down, and flood that."""
        return self._process(self._roster.declare(target, cause, now), now)

    # -- once a second -----------------------------------------------------------------------------------------------

    def forget_times(self) -> list[int]:
        """Return the times at which a tick may forget an absent member."""
        absent = [member for member in self.table if not member.state.is_present]
        diskless = [member for member in absent if not member.record.durable]
        early = [member.since + self._config.forget_diskless_s * SECOND for member in diskless]
        return early + [member.since + self._config.forget_s * SECOND for member in absent]

    def _on_tick(self, now: int) -> list[SwimEffect]:
        out: list[SwimEffect] = [SetTimer(TICK, self._config.tick_ms * MILLISECOND)]
        # A burst of joins keeps all members busy. A false suspicion would add two floods, and so cause the next one.
        is_overloaded = self._busy_until - now > BUSY_FACTOR * self._late_ns
        self._prober.expect_slow_peers(is_overloaded and now < self._roster.burst_until)
        self._prober.recover()
        for target in self.table.stale(
            now - self._config.forget_s * SECOND, now - self._config.forget_diskless_s * SECOND
        ):
            out += self._process([self._roster.forget(target)], now)
        self._inquiries.prune(now)
        self._vouched = {node: at for node, at in self._vouched.items() if now - at < VOUCHED_NS}
        if self.table.others > self._config.unlinked_members_max:
            return out
        # No probe covers a member without a link. A small mesh should have all links, so ask the peers about it.
        for member in [member for member in self.table if member.state.is_present and member.record.node != self.me]:
            node = member.record.node
            if self._is_connecting(node):
                continue  # the result of that dial is better evidence
            waited = now - member.unlinked_since > self._prober.stretched(self._config.unlinked_ms)
            if waited and node not in self._watches and node not in self._suspicions and node not in self._vouched:
                out += self._inquire(member, now, redial=False)
        return out
