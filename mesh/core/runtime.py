"""Runs the protocols of one node: passes events and messages to them, and carries out what they decide.

links ──frames──▶ runtime ──events──▶ stack (membership, overlay, broadcast, repair)
  ▲                  │  ◀──effects──────┘
  └──frames──────────┤
                     └──frames──▶ spaces (verify, journal, apply) ──Held, Gap …──▶ stack
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter, deque
from collections.abc import Callable, Hashable
from functools import partial
from typing import assert_never

from mesh.base.callbacks import Callbacks, write
from mesh.base.dispatch import Handled, check_complete, join
from mesh.base.errors import IS_CLONE
from mesh.base.messages import (
    BlocksWant,
    Digest,
    Disconnect,
    Evidence,
    IHave,
    LinkMessage,
    Neighbour,
    Probe,
    ProbeAck,
    Relayed,
    SnapshotPart,
    SnapshotPull,
    Statements,
    UnknownKind,
    Vector,
    Want,
)
from mesh.base.wire import KindUnknown, decode, encode
from mesh.core.admission import Admission
from mesh.core.config import NodeConfig
from mesh.core.delivery import Delivery
from mesh.core.drain import Drain
from mesh.core.second_process import SecondProcesses
from mesh.core.serving import Serving
from mesh.core.timers import Timers
from mesh.messaging.calls.registry import Registry
from mesh.messaging.content.drops import Drops
from mesh.messaging.content.guard import Guard
from mesh.messaging.routing.tunnel import Tunnel
from mesh.messaging.topics.direct_sender import Reach
from mesh.messaging.topics.envelopes import Envelopes
from mesh.messaging.topics.group import Groups
from mesh.messaging.topics.topic import Topics
from mesh.protocol import effects as do
from mesh.protocol.antientropy import ROUND, SWEEP
from mesh.protocol.facts import Dropped, EventLoopBlocked, Fact, MemberDown, PeerMisbehaved, PeerRefused
from mesh.protocol.hyparview import DUTY, SHUFFLE
from mesh.protocol.joining import Joining
from mesh.protocol.members import MEMBERS_FEW
from mesh.protocol.reasons import DropReason
from mesh.protocol.record import Keeping
from mesh.protocol.stack import Stack
from mesh.protocol.swim import TICK
from mesh.state.base.services import Network, Services
from mesh.state.disk.restore_mark import RestoreMark
from mesh.state.holders.directory import SPACE as DIRECTORY
from mesh.state.replica.fork_proof import hear
from mesh.state.spaces import Spaces
from mesh.state.unfinished_fetches import load_unfinished, store_unfinished
from mesh.transport.address import for_others
from mesh.transport.base import MILLISECOND, SECOND, Env, Hint, Lane, Storage, Thread, Timer
from mesh.transport.dialer import Dialer
from mesh.transport.errors import KeyCopied, PeerFault, WrongVersion
from mesh.transport.frame import KIND_TOPIC, is_signed_frame, kind_of
from mesh.transport.handshake import BOOT_BYTES
from mesh.transport.identity import Identity, Mesh, NodeId
from mesh.transport.link import EstablishedLink, ignore
from mesh.transport.offload import offloaded
from mesh.transport.opening import Refusal
from mesh.transport.switch_interval import SHARING
from mesh.transport.upkeep import never, next_of
from mesh.trust.trust import Trust

HELD_NS = SECOND  # a loop that stood still for longer is told of: others begin to doubt the node (a probe's time)
COPIES_MAX = 8  # of those that have a copy of this node's key, the latest are named
MEMBERS_NS = 50 * MILLISECOND  # changes of many members are gathered for so long: spaces look at all each time
BULK_BYTES = 8 << 10  # of a frame that was asked for: this node is catching up with much
TUNNELLED = (Want, SnapshotPart, SnapshotPull, BlocksWant, Evidence)  # may come in fragments, besides signed frames
PERIODIC = (("swim", "watch"), DUTY, SHUFFLE, ROUND)  # timers of the stack that wait for no deadline
COMPARE_NS = 2 * SECOND  # after its first neighbour has listed its logs, a new node waits so long for the others

log = logging.getLogger("gossamer.node")
events = logging.getLogger("gossamer.facts")  # its own, so that a program that shows events can turn it off
LEVELS = {"debug": logging.DEBUG, "info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}


class Runtime:
    """One node's cores, links and timers. ``Node`` is the face; this is what runs behind it."""

    __slots__ = (  # and a dict, where injected faults take the place of methods
        "__dict__",
        "_busy",
        "_closed",
        "_compare_until",
        "_drain",
        "_drop",
        "_handlers",
        "_heard",
        "_heard_ns",
        "_is_limited",
        "_members_version",
        "_queue",
        "_quiet_ns",
        "_recount",
        "_second_processes",
        "_tell_node",
        "_timers",
        "_tunes",
        "_uncompared",
        "admission",
        "compared",
        "copies",
        "delivery",
        "dialer",
        "dropped", "early",
        "env",
        "event_counts",
        "groups", "guard",
        "identity",
        "joining",
        "left_behind",
        "mesh",
        "on_members",
        "refusing",
        "reported_drops",
        "restore",
        "serving",
        "spaces",
        "stack",
        "storage",
        "topics",
        "trust",
        "tunnel",
    )  # fmt: skip

    def __init__(
        self,
        env: Env,
        identity: Identity,
        mesh: Mesh,
        storage: Storage,
        config: NodeConfig,
        *,
        name: str,
        incarnation: int,
        durable: bool,
        tell: Callable[[Fact], None],
        dropped: Counter[DropReason],
        registry: Registry,
        trust: Trust | None = None,
        may_be_alone: bool = True,
        restore: RestoreMark | None = None,
        machine: str = "",
        keeping: Keeping = "yes",
    ) -> None:
        self.env, self.identity, self.mesh, self.storage = env, identity, mesh, storage
        self.trust, self.admission = trust, None if trust is None else Admission(self, trust)
        self.guard = registry.guard = None if trust is None else Guard(env, identity.id, trust, self.tell)
        self._tell_node = tell
        self.dropped = dropped
        self.early: deque[Fact] | None = deque(maxlen=config.events_max)  # until the extensions are open
        self.event_counts = Counter[str]()  # by name
        self.reported_drops = Counter[DropReason]()  # some reasons are only reported as events
        self._tunes = config.tune_interpreter
        self._drop = drop = Drops(env, dropped, self.tell)
        upkeep: dict[Hashable, Callable[[], float]] = {**dict.fromkeys(PERIODIC, never), TICK: self._forgets_in}
        self._timers = Timers(env, on_due=self._on_due, on_late=self._on_late, upkeep=upkeep)
        self._heard: dict[NodeId, int] = {}  # linked peers: when to tell the stack again that something came
        self._quiet_ns = config.stack.swim.prober.quiet_ns
        self._heard_ns = self._quiet_ns(1) // 2  # once in so long is enough: half the silence before a probe
        self.compared = asyncio.Event()  # a peer has said what it holds, so also how much of our own log
        self._uncompared: set[NodeId] = set()  # the neighbours that have not
        self._compare_until = 0
        self.copies: tuple[str, ...] = ()  # where others with a copy of this node's key were met
        self.on_members = Callbacks[Callable[[], object]]()  # a member has another state or status, or was retired
        self.refusing: set[NodeId] = set()  # members whose host refused the last dial; bounded by the member table
        self.neighbours: dict[NodeId, EstablishedLink] = {}  # the links of the overlay; the others are on demand
        self._closed = False
        self._queue: deque[do.Event] = deque()
        self._busy = False
        self._members_version = 0
        self._recount: Timer | None = None  # members changed, and the state room is about to be told
        self.restore = restore
        boot = env.entropy(BOOT_BYTES)
        self.stack = Stack(
            identity,
            mesh,
            config.stack,
            env.rng("stack"),
            name=name,
            incarnation=incarnation,
            durable=durable,
            is_guest=not (durable or may_be_alone),
            boot=boot,
            machine=machine,
            keeping=keeping,
        )
        self.dialer = Dialer(
            env, identity, mesh, config=config.dialer,
            on_link=self._on_link, on_lost=self._on_lost, on_refused=self._on_refused, on_unreached=self._on_unreached,
            is_served=self.stack.overlay.serves, gate=self.admission.gate if self.admission else None,
            boot=boot, is_isolated=restore is not None and restore.is_copy,
        )  # fmt: skip
        self.spaces = Spaces(
            services := Services(
                env=env, identity=identity, mesh=mesh, storage=storage, config=config.state, tell=self.tell,
                feed=self._on_space_event, send=self._ask, reach=self._report, on_fault=self._on_fault, trust=trust,
                has_disk=durable, restore=restore, is_clone=lambda: self.dialer.is_clone,
            ),
            on_recount=self._recounted,
        )  # fmt: skip
        if services.rights is not None and (guard := self.guard) is not None:
            services.rights.on_denied, services.is_shut_out = guard.report, lambda: guard.is_shut_out
        self.delivery = Delivery(
            env, identity, mesh, storage, config.messaging, durable=durable, dialer=self.dialer,
            neighbours=self.neighbours, run=incarnation,
            incarnation_of=self._incarnation_of,
            spaces=self.spaces, registry=registry, is_present=self.stack.is_present, called=self.stack.called,
            dial=self._dial, deliver=self._deliver, tell=self.tell, on_fault=self._on_fault, drop=drop,
        )  # fmt: skip
        self._second_processes = SecondProcesses(
            env, boot, self.stack.swim.table, self.dialer.links, send=self._send, post=self._report
        )
        self.dialer.check_key = self._second_processes.check
        self.delivery.listeners.update(self._second_processes.listeners)
        self.on_members.add(self._second_processes.review)
        self.dialer.on_clone = self._on_clone
        self.dialer.on_seed = lambda member: self.feed(do.SeedFound(member))
        self.dialer.on_outdated = lambda peer: self.stack.swim.outdated.on_handshake(peer, env.mono())
        self._on_demand = self.delivery.out.link_soon
        self._on_demand.on_ready.add(lambda peer: self.serving.go(peer))
        self.delivery.out.retransmission.on_silent = lambda peer: self.feed(do.Unreachable(peer))
        self.tunnel = Tunnel(
            env, self.delivery.out, self.dialer.links, deliver=self._on_tunnelled, on_space=self._on_tunnel_space
        )
        self.delivery.out.link_soon.holders.append(self.spaces.holders.partners)
        self.joining = Joining(may_be_alone=may_be_alone)
        self._is_limited = self.stack.logs.is_withheld = self.spaces.holders.audience.is_limited
        services.network = Network(
            table=self.stack.swim.table, post=self.tunnel.post, push=self.tunnel.push, arriving=self._arriving,
            withhold=self.stack.withhold, lacks=self._lacks, joining=self.joining,
            announcers=self.stack.logs.announcers, has_fetched=self.stack.logs.first_fetches.is_over,
            is_unfinished=lambda stream: stream in self.stack.logs.first_fetches.unfinished,
        )  # fmt: skip
        first_fetches = self.stack.logs.first_fetches
        first_fetches.awaits_directory = partial(self.joining.awaits, "directory")
        if services.has_disk:
            first_fetches.unfinished = load_unfinished(services.storage)
            first_fetches.on_unfinished = partial(store_unfinished, services.journal)
        self.stack.logs.finished = self.spaces.logs.finished
        self.stack.logs.pruned_end = self.spaces.logs.pruned_end
        self.groups = Groups(env, identity.id, self.spaces, is_present=self.stack.is_present)
        reach = Reach(
            table=self.stack.swim.table, directory=self.spaces.holders.directory, tunnel=self.tunnel,
            links=self.dialer.links, joining=self.joining, may_return=self.spaces.quorum.counts,
        )  # fmt: skip
        self.topics = Topics(
            env, identity, mesh, config.messaging, config.state, feed=self.feed, tell=self.tell,
            on_fault=self._on_fault, send=self._send, outlets=self.neighbours.values, is_asked=self._is_asked,
            forget=self.stack.forget, on_broadcast=self.delivery.handlers.on_send_of, drop=drop, guard=self.guard,
            envelopes=None if trust is None else Envelopes(env, identity, mesh, trust), reach=reach,
            run=incarnation, lacking=self.stack.logs.lacking,
        )  # fmt: skip
        self.on_members.add(self.topics.members_changed)
        self.serving = Serving(
            env, links=self.dialer.links, spaces=self.spaces, topics=self.topics, feed=self.feed, send=self.tunnel.send
        )  # fmt: skip
        self.left_behind: list[str] = []  # what its stop could not hand over: see ``hand_over.py``
        self._drain = Drain(self, self._timers, config.messaging.drain_s)
        if not durable:
            self.on_members.add(self._drain.on_members)
        seen_by_others: Handled = {
            IHave: self._on_ihave,
            ProbeAck: self._on_probe_ack,
            Vector: self._on_vector,
            Digest: self._on_digest,
            Want: self._on_want,
        }
        self._handlers: Handled = join(
            {**dict.fromkeys(self.stack.handles, self._receive), **seen_by_others}, self.spaces.handles,
            self.topics.handles, self.serving.handles, self.tunnel.handles, self.delivery.handles,
            {Statements: self.admission.on_statements if self.admission else ignore},
            {Neighbour: self._on_neighbour},
            {Evidence: self._on_evidence, UnknownKind: lambda peer, message: drop(DropReason.UNKNOWN_TO_PEER)},
        )  # fmt: skip
        check_complete((Relayed, *self._handlers))

    async def open(self) -> None:
        """Load what the disk holds; the stack learns it before anything else."""
        self.delivery.load()
        await offloaded(self.env, self.spaces.read, Thread.LONG, to_end=True)  # called off, the disk is closed next
        self.spaces.open()
        if self.admission is not None:
            self.admission.open()
        self.delivery.linked(self.identity.id)
        self.delivery.outbox.look()

    def start(self, addresses: tuple[str, ...]) -> None:
        """The node listens at ``addresses``; from now on it may be found. Called again when they change."""
        self.feed(do.Started(for_others(addresses)))

    async def close(self, *, leave: bool = True) -> None:
        """Make everything durable, tell the others, end the links. Safe to call twice, and again when it was cancelled:
        the others have been told by then."""
        if self._closed:
            return
        self.groups.finish()
        self.topics.finish()
        self.delivery.finish()
        try:
            await self._drain.after_stall()
            await self.spaces.close()
            await self._drain.lanes()
        finally:
            if leave:
                self.feed(do.Leave())
        self.topics.close()
        self._closed = True
        self._timers.close()
        if self.admission is not None:
            self.admission.close()
        if self._recount is not None:
            self._recount.cancel()
        self.delivery.close()
        self.serving.close()
        self.tunnel.close()
        self.dialer.close()
        self._second_processes.close()
        self._drop.close()
        if self.guard is not None:
            self.guard.flush()

    # -- events in, effects out ------------------------------------------------------------------------------------

    def feed(self, event: do.Event) -> None:
        """Give the stack one event and perform what it asks; events that follow from that wait their turn."""
        if self._closed:
            return
        if event.__class__ is do.Held and event.source is not None:
            self.delivery.relay.heard(event.slot.origin.node, event.source)
            if self._tunes and event.size >= BULK_BYTES and event.slot in self.stack.logs.asked:
                SHARING.go_on()
        elif event.__class__ is do.Held and event.size:
            self._drain.on_own_frame(event.slot)
        if self._busy:
            self._queue.append(event)
            return
        self._busy = True
        try:
            stack, queue = self.stack, self._queue
            while True:
                effects = stack.handle(event, self.env.mono())
                if self._members_version != stack.members_version:
                    self._members_changed()
                for effect in effects:
                    self._perform(effect)
                if not queue:
                    break
                event = queue.popleft()
        finally:
            self._busy = False

    def _perform(self, effect: do.Effect) -> None:
        match effect:
            case _ if type(effect) is do.SetTimer:
                self._timers.set(effect.key, effect.after_ns)
            case _ if type(effect) is do.Send:
                self._send(effect.peer, effect.message)
            case _ if type(effect) is do.Push:
                self.serving.push(effect.held, effect.peers)
            case _ if type(effect) is do.Emit:
                if isinstance(effect.fact, MemberDown):
                    self._on_down(effect.fact)
                self.tell(effect.fact)
            case do.CancelTimer():
                self._timers.cancel(effect.key)
            case do.Serve(peer, slot, after):
                self.serving.serve(peer, slot, after)
            case do.Connect(member, addresses):
                self.dialer.connect(member, addresses)
                self._promote(member)
            case do.Reach(member, addresses):
                if member in self.dialer.links:
                    self.feed(do.Reached(member))
                else:
                    self.dialer.demand(member, addresses)
            case do.Forget(member):
                self.dialer.forget(member)
            case do.CloseLink(peer, why):
                self._close_link(peer, why)
            case _:
                assert_never(effect)

    def _on_due(self, key: Hashable) -> None:
        if key == SWEEP:
            self._arriving()
        self.feed(do.TimerFired(key))

    def tell(self, fact: Fact) -> None:
        """Log a fact, and pass it to the node's observers."""
        self.event_counts[fact.name] += 1
        if self.early is not None:
            self.early.append(fact)
        if isinstance(fact, Dropped):
            self.reported_drops[fact.reason] += fact.count
        if events.isEnabledFor(level := LEVELS[fact.level]):
            write(events, level, "%s", fact.line())
        self._tell_node(fact)

    def _members_changed(self) -> None:
        """Also for changes that are no fact: a member first heard of when it was down already still counts."""
        self._members_version = self.stack.members_version
        self.on_members()
        if self.stack.swim.table.size <= MEMBERS_FEW:
            self._tell_members()
        elif self._recount is None:
            self._recount = self.env.call_at(self.env.mono() + MEMBERS_NS, self._tell_members)

    def _tell_members(self) -> None:
        self._recount = None
        if self._closed:
            return
        self._heard_ns = self._quiet_ns(self.stack.swim.table.size) // 2
        self.spaces.members(self.stack.swim.table.standings())

    def _recounted(self) -> None:
        """Members may be known not to come back: nothing waits for them."""
        self.delivery.outbox.look()
        self.groups.look()
        self.on_members()

    # -- links -----------------------------------------------------------------------------------------------------

    def hint(self, hint: Hint) -> None:
        """A source of discovery saw somebody."""
        if not self._closed:
            self.dialer.hint(hint)

    def _on_link(self, link: EstablishedLink) -> None:
        peer = link.peer
        self.refusing.discard(peer)
        link.on_frame = lambda lane, raw: self._on_frame(link, lane, raw)  # a ``partial`` would go through C
        link.on_writable = partial(self._on_writable, peer)
        if not link.is_on_demand:
            self._enter_overlay(link)
        else:
            self._on_demand.add(peer)
            self.feed(do.Reached(peer))
            if self.dialer.is_wanted(peer):
                self._promote(peer)
        self.delivery.linked(peer)

    def _enter_overlay(self, link: EstablishedLink) -> None:
        peer, link.is_on_demand = link.peer, False
        self.neighbours[peer] = link
        self._uncompared.add(peer)
        self._heard[peer] = self.env.mono() + self._heard_ns
        self.feed(do.LinkUp(peer, link.rtt_ns))
        self.spaces.linked(peer, True)
        self.topics.linked(peer)
        self._on_demand.remove(peer)

    def _leave_overlay(self, peer: NodeId, cause: str) -> None:
        del self.neighbours[peer]
        self._uncompared.discard(peer)
        self._drain.on_unlinked(cause, heard_at=self._heard.pop(peer) - self._heard_ns)
        self.spaces.linked(peer, False)

    def _promote(self, peer: NodeId) -> None:
        """The overlay wants a link to ``peer``: it gets the one on demand, once an answer shows that it works."""
        if (link := self.dialer.links.get(peer)) is not None and link.is_on_demand:
            self.delivery.out.try_send(peer, Neighbour(answer=False))

    def _on_neighbour(self, peer: NodeId, message: Neighbour) -> None:
        if (link := self.dialer.links.get(peer)) is not None and link.is_on_demand:
            if not message.answer:
                self._send(peer, Neighbour(answer=True))
            self._enter_overlay(link)

    def _close_link(self, peer: NodeId, cause: str) -> None:
        """An evicted link becomes one on demand, so that no message on it is lost."""
        if (link := self.dialer.links.get(peer)) is None:
            return
        if cause == WrongVersion.reason:
            self.dialer.refuse_version(link)
        elif cause != "evicted" or peer not in self.stack.swim.table:
            link.close(cause)
        elif not link.is_on_demand:
            if self.stack.overlay.cause(peer, "closed") == "evicted":
                self._send(peer, Disconnect(cause))  # both ends then agree, even if a ``Neighbour`` has crossed it
            link.is_on_demand = True
            self.serving.lost(peer)
            self.spaces.holders.lost(peer)
            self._leave_overlay(peer, cause)
            self._on_demand.add(peer, is_spare=True)
            self.feed(do.LinkClosed(peer, cause))

    def _on_down(self, down: MemberDown) -> None:
        self.delivery.gone(down.member)
        if down.cause != "left" and down.member not in self.neighbours:  # one that leaves may still be answering
            self._close_link(down.member, "timeout")

    def _incarnation_of(self, peer: NodeId) -> int:
        return 0 if (member := self.stack.swim.table.get(peer)) is None else member.incarnation

    def _on_lost(self, link: EstablishedLink, cause: str) -> None:
        if link.fault is not None:
            self.tell(PeerMisbehaved(link.peer, link.fault.rule))
        self._second_processes.review()
        self.serving.lost(link.peer)
        self.spaces.holders.lost(link.peer)
        if link.is_on_demand:
            self.delivery.lost(link, is_well=False)
            return
        self._leave_overlay(link.peer, cause)
        is_well = self.stack.overlay.cause(link.peer, cause) == "evicted"  # that peer, and so the way over others
        self.delivery.lost(link, is_well=is_well)
        self.feed(do.LinkClosed(link.peer, cause))

    def _forgets_in(self) -> float:
        """Return the seconds until an absent member may be forgotten."""
        return next_of((at - self.env.mono()) / SECOND for at in self.stack.swim.forget_times())

    def _on_late(self, by_ns: int, busy_ns: int) -> None:
        if by_ns >= HELD_NS:
            self.tell(EventLoopBlocked(by_ns // MILLISECOND, busy_ns // MILLISECOND))
        self.feed(do.LoopLate(by_ns))

    def _on_refused(self, refusal: Refusal) -> None:
        if refusal.reason == KeyCopied.reason:
            self.copies = (*self.copies, refusal.address)[-COPIES_MAX:]
        self.tell(PeerRefused(refusal.address, refusal.reason, refusal.peer))

    def _on_clone(self) -> None:
        if self.dialer.is_clone:
            log.warning("this node is read-only because %s: %s", IS_CLONE, KeyCopied.remedy)
        else:
            log.warning("a member has admitted this node, so it accepts writes again")

    def _on_unreached(self, member: NodeId, refused: bool) -> None:
        self._on_demand.unreached(member)
        if not refused:
            self.refusing.discard(member)
        elif member not in self.refusing:
            self.refusing = {each for each in (*self.refusing, member) if each in self.stack.swim.table}
            self.on_members()
        self.feed(do.DialRefused(member, refused))

    def _on_fault(self, peer: NodeId, rule: str) -> None:
        self.tell(PeerMisbehaved(peer, rule))
        if link := self.dialer.links.get(peer):
            link.close("banned")

    def _send(self, peer: NodeId, message: LinkMessage) -> bool:
        link = self.dialer.links.get(peer)
        return link is not None and link.try_send(message.lane, encode(message))

    def _on_frame(self, link: EstablishedLink, lane: Lane, raw: bytes) -> None:
        peer = link.peer
        if is_signed_frame(raw):
            self._lives(peer)
            room = self.topics if kind_of(raw) == KIND_TOPIC else self.spaces.reception
            room.receive(peer, raw, lambda: link.consumed(lane, len(raw)))
            return
        try:
            message = decode(peer, raw)
        except PeerFault as fault:
            self._on_fault(peer, fault.rule)
            return
        except KindUnknown as unknown:  # of a newer version: it is told, and the link goes on
            self._drop(DropReason.UNKNOWN_KIND)
            self._send(peer, UnknownKind(unknown.kind))
            link.consumed(lane, len(raw))
            return
        if link.is_on_demand and message.relayed:
            self._on_demand.heard(peer, is_use=True)
        if message.__class__ is Relayed:
            # A member that admits a refused node relays for it. The refusal is reported once, not for each message.
            outdated = self.stack.swim.outdated
            if NodeId(message.sender) not in outdated and NodeId(message.to) not in outdated:
                self.delivery.relay.on_message(peer, message, raw)  # goes on as it came, with all that is new in it
        else:
            self._deliver(peer, message)
        self._lives(peer)
        link.consumed(lane, len(raw))

    def _deliver(self, sender: NodeId, message: LinkMessage) -> None:
        """Hand ``message`` to the component that handles it, whichever way it came."""
        self._handlers[message.__class__](sender, message)

    def _lives(self, peer: NodeId) -> None:
        """Something came from ``peer``: tell the stack, unless it saw that itself or was told just now."""
        if (due := self._heard.get(peer)) is None:
            self._on_demand.heard(peer)
        elif (now := self.env.mono()) >= due:
            self._heard[peer] = now + self._heard_ns
            self.feed(do.Heard(peer))

    def _receive(self, peer: NodeId, message: LinkMessage) -> None:
        """``message`` is the stack's."""
        if peer in self.neighbours:
            self._heard[peer] = self.env.mono() + self._heard_ns
            self.feed(do.Received(peer, message))
        elif isinstance(message, Probe):
            self._send(peer, ProbeAck(message.number))

    def _on_probe_ack(self, peer: NodeId, message: ProbeAck) -> None:
        self._second_processes.on_ack(peer, message.number)
        self._receive(peer, message)

    def _on_ihave(self, peer: NodeId, message: IHave) -> None:
        self._receive(peer, self.topics.on_ihave(peer, message))

    def _on_vector(self, peer: NodeId, message: Vector) -> None:
        self.spaces.peer_holds(peer, message.entries)  # a peer that knows more of our own log than we do
        self._receive(peer, message)
        self._on_compared(peer)  # only now, or the node would count as informed before it has noted the entries

    def _on_digest(self, peer: NodeId, message: Digest) -> None:
        if message.hash == self.stack.logs.digest():
            self._on_compared(peer)
        self._receive(peer, message)

    def _on_compared(self, peer: NodeId) -> None:
        self._uncompared.discard(peer)
        if not self.compared.is_set():
            self._compare_until = self.env.mono() + COMPARE_NS
            self.compared.set()

    def _on_evidence(self, peer: NodeId, message: Evidence) -> None:
        hear(
            peer, message, lambda slot: self.topics if self.topics.holds(slot) else self.spaces.reception,
            mesh=self.mesh, suite=self.env.suite, on_fault=self._on_fault,
        )  # fmt: skip

    # -- streams that only some members receive --------------------------------------------------------------------

    def _on_space_event(self, event: do.Event) -> None:
        slot = getattr(event, "slot", None)
        if slot is not None and self._is_limited(slot.stream):
            self.spaces.holders.on_event(slot.stream, event)
        else:
            self.feed(event)

    def _ask(self, peer: NodeId, message: LinkMessage) -> bool:
        """Send a message of the spaces. The holders of a partial one may have no link."""
        if isinstance(message, SnapshotPull | BlocksWant) or (
            isinstance(message, Want) and self._is_limited(message.stream)
        ):
            self.tunnel.post(peer, message)
            return True
        return self._send(peer, message)

    def _on_want(self, peer: NodeId, message: Want) -> None:
        if not self._is_limited(message.stream):
            if peer in self.stack.links:
                self._receive(peer, message)
        elif (slot := do.slot_of(message.stream, message.origin)) in self.spaces.logs:
            self.serving.serve(peer, slot, message.after)

    def _on_tunnelled(self, peer: NodeId, raw: bytes, done: Callable[[], None]) -> None:
        if is_signed_frame(raw):
            (self.topics if kind_of(raw) == KIND_TOPIC else self.spaces.reception).receive(peer, raw, done)
            return
        done()
        try:
            message = decode(peer, raw)
        except (PeerFault, KindUnknown):
            message = None
        if isinstance(message, TUNNELLED):
            self._deliver(peer, message)
        else:
            self._drop(DropReason.UNKNOWN_KIND)

    def _on_tunnel_space(self, peer: NodeId) -> None:
        if self.stack.is_present(peer):
            self.serving.go(peer)
        else:
            self.serving.lost(peer)

    def _arriving(self) -> list[NodeId]:
        peers = self.spaces.arriving()
        for peer in peers:
            self.feed(do.Arriving(peer))
        return peers

    def _lacks(self, stream: str) -> bool:
        return any(slot.stream == stream for slot in self.stack.logs.lacking)

    def is_compared(self, peer: NodeId) -> bool:
        """Whether ``peer`` is a neighbour, and has listed its logs."""
        return peer in self.neighbours and peer not in self._uncompared

    def has_compared(self) -> bool:
        """Whether the neighbours have listed their logs, and this node has fetched the directory."""
        # The neighbour that answers first may be new itself.
        awaits_others = self.env.mono() < self._compare_until and (self._uncompared or self.dialer.is_connecting())
        return self.compared.is_set() and not awaits_others and not self._lacks(DIRECTORY)

    # -- frames out ------------------------------------------------------------------------------------------------

    def knows(self, peer: NodeId) -> bool:
        """Whether ``peer`` is this node, linked to it, or a member it heard of, whatever its state."""
        return self.delivery.out.is_near(peer) or self.stack.swim.table.get(peer) is not None

    def _dial(self, peer: NodeId) -> bool:
        """Whether a link to ``peer`` is dialled now."""
        if self.stack.overlay.serves(peer) and (member := self.stack.swim.table.get(peer)):
            return self.dialer.demand(peer, member.record.addresses)
        if not self.stack.overlay.may_dial(peer):
            return False
        self.feed(do.Wanted(peer))
        return True

    def _report(self, peer: NodeId, message: LinkMessage) -> bool:
        """What members tell each other about their disks: small, so it goes as control where there is a link."""
        return self.delivery.out.try_send(peer, message)

    def _is_asked(self, peer: NodeId | None, slot: do.Slot) -> bool:
        ask = self.stack.logs.asked.get(slot)
        return ask is not None and peer in (None, ask.peer)

    def _on_writable(self, peer: NodeId, lane: Lane) -> None:
        if lane is Lane.CONTROL:
            self._lives(peer)  # on a slow link probes wait behind what its machine is still taking
            return
        if lane is Lane.SYNC:
            self.serving.go(peer)
        self.delivery.writable(peer, lane)
