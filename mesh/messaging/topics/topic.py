"""Topics and broadcasts: receives, relays and delivers published messages.

    item       [topic, body] or [topic, body, about]: a text, the encoded body, and the encoded metadata.
               An empty topic marks a broadcast. Two more fields may follow: the summary of a direct segment
               (``segments.py``), and an encrypted item of a private topic (``envelopes.py``).

In a large mesh a frame with few subscribers goes to these alone (``direct_sender.py``). Every node relays all other
frames along one tree for each origin (``mesh.protocol.plumtree``), and delivers what its subscriptions match.
The flag ``DIRECT`` in ``frame.hlc`` marks the frames that go to subscribers alone (``segments.py``).

A node keeps the last few megabytes of frames for neighbours that have missed them. Older messages are lost, and are
counted in ``dropped``. The sequence numbers of a publisher's log show duplicates, gaps and order, so no ids of messages
have to be remembered.

A ``Slot`` identifies a log. Its ``head`` is the position up to which this node has delivered or skipped its messages.
Its ``shared`` head is the one that neighbours see, and does not advance for direct frames. After a skip, the hash of a
head is unknown, and ``GENESIS`` stands for it. A log has forked if its publisher has signed two versions of it.
"""

from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from functools import partial
from itertools import repeat
from typing import Any

import msgspec

from gossamer.mesh.base.dispatch import Handled
from gossamer.mesh.base.messages import (
    ENTRIES_MAX,
    Evidence,
    Gone,
    Had,
    Have,
    IHave,
    Past,
    TopicCredit,
    TopicCreditAsk,
    TopicFetch,
    TopicOffer,
    TopicResume,
    Want,
)
from gossamer.mesh.base.own_loop import check_home
from gossamer.mesh.base.state_config import TURN_NS_MAX, StateConfig
from gossamer.mesh.base.wire import encode
from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.mesh.messaging.content.body import encode_bodies, encode_body
from gossamer.mesh.messaging.content.drops import Drops
from gossamer.mesh.messaging.content.guard import Guard
from gossamer.mesh.messaging.topics.copies import DirectCopies
from gossamer.mesh.messaging.topics.credit import Credit
from gossamer.mesh.messaging.topics.direct_receiver import DirectReceiver
from gossamer.mesh.messaging.topics.direct_sender import DirectSender, Reach
from gossamer.mesh.messaging.topics.envelopes import Envelopes
from gossamer.mesh.messaging.topics.pattern import check_topic
from gossamer.mesh.messaging.topics.publisher import OnFull, Outlet, Publisher
from gossamer.mesh.messaging.topics.readers import ROUTES_MAX, TopicReaders
from gossamer.mesh.messaging.topics.segments import DIRECT, SUMMARISES, SegmentSummary, first_item
from gossamer.mesh.messaging.topics.subscribers import Subscribers
from gossamer.mesh.messaging.topics.subscription import Subscription
from gossamer.mesh.messaging.topics.succession import Succession
from gossamer.mesh.messaging.topics.topicforks import PROOFS_SENT_MAX, TopicForks
from gossamer.mesh.messaging.topics.topiclog import (
    ENDS_SENT_MAX,
    JOINING_NS,
    TOPICS,
    TopicLog,
    TopicLogs,
    new_log_id,
    past_messages,
)
from gossamer.mesh.messaging.topics.window import Window
from gossamer.mesh.protocol.effects import Event, Gap, Head, Held, Repeated, Slot, Spent
from gossamer.mesh.protocol.facts import Fact, LogRenewed
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.mesh.state.intake.verifier import Done, Pending, Verifier
from gossamer.mesh.state.replica.model.fork_proof import Proof
from gossamer.transport.base import MILLISECOND, SECOND, Env
from gossamer.transport.errors import FrameInvalid
from gossamer.transport.frame import GENESIS, KIND_TOPIC, SignedFrame, parse
from gossamer.transport.identity import Identity, Mesh, NodeId, Origin

OTHER_SOURCE_WAIT_NS = SECOND  # how long to wait for another neighbour to announce what one no longer has (an estimate)
AGO_MAX_NS = 1 << 60  # caps the age that a neighbour reports, so that it can be encoded again

_item = msgspec.msgpack.Encoder().encode


def _enveloped(envelopes: Envelopes, topic: str, item: bytes) -> bytes:
    """Return ``item`` encrypted if its topic is private, and else as it is."""
    cover = envelopes.cover(topic)
    return _item((cover, b"", b"", None, envelopes.seal(cover, item))) if cover else item


class Topics:
    """The topics of one node: puts the frames of each publisher in order, and accounts for those that are lost.

    The protocol stack decides to whom frames are pushed and from whom they are fetched. All calls come from the loop.
    """

    def __init__(
        self, env: Env, identity: Identity, mesh: Mesh, config: MessagingConfig, state: StateConfig, *,
        feed: Callable[[Event], None], emit: Callable[[Fact], None], on_fault: Callable[[NodeId, str], None],
        send: Callable[[NodeId, IHave | Past | Want | Evidence], object], outlets: Callable[[], Iterable[Outlet]],
        is_asked: Callable[[NodeId | None, Slot], bool], forget: Callable[[Slot], None],
        on_broadcast: Callable[[NodeId, bytes, bytes], None], drop: Drops, reach: Reach, run: int,
        lacking: Mapping[Slot, Mapping[NodeId, int]], guard: Guard | None = None, envelopes: Envelopes | None = None,
    ) -> None:  # fmt: skip
        self._env = env
        self._identity = identity
        self._mesh = mesh
        self._run = run
        self._feed = feed  # passes an event to the protocol stack
        self._emit = emit
        self._on_fault = on_fault  # reports a peer that has broken the protocol
        self._send = send
        self._outlets = outlets  # returns the neighbours
        self._is_asked = is_asked  # whether this node is fetching a log from a peer, or with None from any peer
        self._drop = drop
        self._guard = guard
        self._envelopes = envelopes
        self._forget = forget  # removes an evicted log from the protocol stack
        self._lacking = lacking  # the logs of which neighbours have more, and their last sequences
        self._readers = TopicReaders(
            config, on_broadcast=on_broadcast, on_change=self._on_readers_changed, drop=drop,
            check=partial(check_home, env, "a subscription"), mono=env.mono, guard=guard, envelopes=envelopes,
        )  # fmt: skip
        self._verifier = Verifier(env, mesh, state, accept=self._accept, is_ready=lambda frame: True)
        own_log = new_log_id(env, run)  # topics are not stored, so each start needs a new log
        self._logs = TopicLogs(
            env,
            Slot(TOPICS, Origin.of(identity.id, own_log)),
            logs_max=config.logs_max,
            pending_frames_bytes_max=config.pending_frames_bytes_max,
            forget=self._evict,
        )
        self._succession = Succession(env, self._logs, lacking, self._take_buffered)
        self._window = Window(config.window_bytes)
        self._forks = TopicForks(
            self._window, emit=emit, feed=feed, ask=send, spread=self._spread, forked=self._on_forked
        )
        self._subscribers = Subscribers(env, reach.table, reach.directory, self._readers)
        self.direct = DirectSender(env, reach, self._subscribers, self._logs, self._window, outlets)
        self._copies = DirectCopies(env, reach, self._subscribers, config.window_bytes)
        self._receiver = DirectReceiver(
            env, reach, self._subscribers, self._readers, self._logs, self._window, self._pass_over
        )
        self._publisher = Publisher(
            env,
            identity,
            mesh,
            config,
            stream=TOPICS,
            log=own_log,
            outlets=self._paced_by,
            route=self.direct.route,
            sealed=self._on_sealed,
            drop=drop,
        )
        self._credit = Credit(env, reach, self._subscribers, self._readers, self._logs, self._publisher)
        self._checked: dict[str, None] = {}  # a cache of the topics on which this node may publish
        if guard is not None:
            guard.on_change.add(lambda added: self._checked.clear())
        self._began = env.mono()
        self._joined: int | None = None  # monotonic ns of the first link
        # If this node has published before its first link: the last sequence that a neighbour has yet to fetch. Else 0.
        self._unheard = 0
        self._is_closed = False
        self.handles: Handled = {
            Gone: self._on_gone,
            Past: self._on_past,
            TopicOffer: self._receiver.on_offer,
            TopicFetch: self._on_fetch,
            TopicResume: self._receiver.on_resume,
            TopicCreditAsk: self._credit.on_ask,
            TopicCredit: self._credit.on_credit,
        }

    @property
    def published(self) -> int:
        return self._publisher.published

    @property
    def is_unheard(self) -> bool:
        """Whether messages that were published before the first link still wait to be fetched.

        A stopping node waits for that. The wait ends ``JOINING_NS`` after the first link, because a neighbour that
        started after these messages never asks for them.
        """
        return self._unheard > 0 and self._age < JOINING_NS

    @property
    def has_readers(self) -> bool:
        return self._readers.is_any

    def publish_fill(self) -> tuple[int, int]:
        """The bytes that wait to be signed, and their limit."""
        return self._publisher.fill()

    def subscription_fill(self) -> tuple[int, int]:
        """The most bytes that wait for one subscription, and their limit."""
        return self._readers.fill()

    def early_fill(self) -> tuple[int, int]:
        """The bytes of frames that wait for earlier ones, and their limit."""
        return self._logs.fill()

    # -- the application's side --------------------------------------------------------------------------------------

    def publish(self, topic: str, body: Any, about: bytes, on_full: OnFull, urgent: bool) -> Coroutine[Any, Any, None]:
        """Queue ``body`` for all subscribers. Raises ``ValueError``, ``ValueRefused`` and ``PublishFull``."""
        if topic not in self._checked:
            self._check_topic(topic)
        item = _item((topic, encode_body(body), about) if about else (topic, encode_body(body)))
        if self._envelopes is not None:
            item = _enveloped(self._envelopes, topic, item)
        return self._publisher.publish(item, on_full, urgent)

    async def publish_many(
        self, topic: str, bodies: Iterable[Any], about: bytes, on_full: OnFull, urgent: bool
    ) -> None:
        """``publish`` for each body. All are encoded first, so that a refused one leaves nothing half published."""
        self._check_topic(topic)
        items: list[bytes] = []
        turn_ends_ns = self._env.mono() + TURN_NS_MAX
        for raws in encode_bodies(bodies):
            if self._env.mono() > turn_ends_ns:
                await self._env.sleep(0)
                turn_ends_ns = self._env.mono() + TURN_NS_MAX
            columns: list[Iterable[object]] = [repeat(topic), raws]
            if about:
                columns.append(repeat(about))
            items += map(_item, zip(*columns, strict=False))
        envelope_bytes = self._check_envelope(topic, items)
        if on_full == "error":
            await self._publisher.require_space(items, envelope_bytes)
        for listed_as, batch in self._batches(topic, items):
            if on_full == "wait":
                await self._credit.spend(topic, listed_as, batch)
            # With "error", this waits only if another task has taken the space meanwhile.
            await self._publisher.publish_batch(batch, "wait" if on_full == "error" else on_full, urgent)

    def _check_envelope(self, topic: str, items: list[bytes]) -> int:
        """Return the most bytes that encryption adds to an item. Raises ``ValueRefused`` if one gets too large."""
        if self._envelopes is None or not items:
            return 0
        largest = max(items, key=len)
        return len(_enveloped(self._envelopes, topic, largest)) - len(largest)

    def _batches(self, topic: str, items: list[bytes]) -> Iterator[tuple[str, list[bytes]]]:
        """Yield lists that each fill a frame, with the topic that outsiders see.

        Items are encrypted only when their turn has come, since grants may change while a burst waits for its readers.
        """
        envelopes = self._envelopes
        for plain in self._publisher.batches(items):
            if envelopes is None or (cover := envelopes.cover(topic)) is None:
                yield topic, plain
                continue
            encrypted = [_enveloped(envelopes, topic, item) for item in plain]
            for batch in self._publisher.batches(encrypted):
                yield cover, batch

    def _check_topic(self, topic: str) -> None:
        check_topic(topic)
        if self._guard is not None:
            self._guard.require(self._guard.topic(topic))
        if len(self._checked) >= ROUTES_MAX:
            self._checked.clear()
        self._checked[topic] = None

    def broadcast(self, body: Any, about: bytes) -> Coroutine[Any, Any, None]:
        """Queue ``body`` for the message handlers of all other members."""
        item = ("", encode_body(body), about) if about else ("", encode_body(body))
        return self._publisher.publish(_item(item), "wait", False)

    def subscribe(self, pattern: str, returns: Any = None) -> Subscription:
        return self._readers.subscribe(pattern, returns)

    def finish(self) -> None:
        """Sign and push the queued messages, and accept no further ones."""
        self._publisher.finish()

    def close(self) -> None:
        """Stop receiving, and end all subscriptions. Their queued messages can still be read."""
        self._is_closed = True
        self._verifier.close()
        self._subscribers.close()
        self.direct.close()
        self._copies.close()
        self._succession.close()
        self._receiver.close()
        self._readers.end()

    # -- frames in ---------------------------------------------------------------------------------------------------

    def receive(self, peer: NodeId, raw: bytes, done: Done) -> None:
        """Receive a frame from a link. ``done`` returns its credit; it is called once, possibly inside this call."""
        try:
            frame = parse(raw)
        except FrameInvalid as fault:
            self._refuse(peer, fault.rule, done)
            return
        if (
            frame.mesh_tag != self._mesh.tag
            or frame.kind != KIND_TOPIC
            or frame.stream != TOPICS
            or frame.items != frame.count
        ):
            self._refuse(peer, "a topic frame must belong to this mesh and have a correct message count", done)
            return
        slot = Slot(TOPICS, frame.origin)
        log = self._logs.get(slot)
        if log is not None and log.fork:
            self._drop(DropReason.LOG_FORKED, frame.count)
            self._env.call_at(self._env.mono(), done)
        elif frame in self._verifier or (log is not None and self._has(log, frame) and not self._is_copy(peer, frame)):
            self._on_repeated(peer, slot, frame)
            self._env.call_at(self._env.mono(), done)
        elif (log is None and frame.last <= self._logs.end_of(slot)) or (
            self._is_witness(peer, slot, frame) and (log is None or frame.first > log.head.seq)
        ):
            # The frame is a duplicate from an evicted log, or was sent for a comparison that this node cannot make yet.
            self._env.call_at(self._env.mono(), done)
        else:
            pending = Pending(frame, peer, done)
            if log is not None and self._is_proven_by_link(log, frame, peer):
                pending.is_delivered = True
                self._readers.deliver(frame, is_own=False)
            self._verifier.put(pending, now=not pending.is_delivered)

    def _on_repeated(self, peer: NodeId, slot: Slot, frame: SignedFrame) -> None:
        if not frame.hlc & DIRECT:
            self._feed(Repeated(peer, slot, frame.last))

    def _is_witness(self, peer: NodeId, slot: Slot, frame: SignedFrame) -> bool:
        """Whether another subscriber has sent this direct frame only for the detection of forks."""
        is_forwarded_direct = bool(frame.hlc & DIRECT) and peer != frame.origin.node
        return (
            is_forwarded_direct and not self._is_asked(peer, slot) and not self._receiver.is_supplier(peer, slot.origin)
        )

    def _is_copy(self, peer: NodeId, frame: SignedFrame) -> bool:
        """Whether this is a direct frame that has yet to be kept for other subscribers."""
        return bool(frame.hlc & DIRECT) and peer == frame.origin.node and frame not in self._copies

    def _is_proven_by_link(self, log: TopicLog, frame: SignedFrame, peer: NodeId) -> bool:
        """Whether the frame can be delivered before its signature is verified, which saves 0.1 ms.

        That is safe if it is next in its log and comes from its publisher, whom the link has authenticated. Other
        members rely on the signature, so the frame is kept and relayed only after verification.
        """
        if frame.origin.node != peer or not self._readers.is_any or log.spent or not self._succession.admits(log):
            return False
        is_next = frame.first == log.head.seq + 1 and frame.previous == log.head.hash
        return is_next and self._verifier.is_quiet(frame)

    def _has(self, log: TopicLog, frame: SignedFrame) -> bool:
        """Whether the frame is a duplicate. A different frame at a known position is not, and may prove a fork."""
        return (frame.last <= log.head.seq or frame.first in log.buffered) and not self._forks.differs(log, frame)

    def _refuse(self, peer: NodeId, rule: str, done: Done) -> None:
        self._on_fault(peer, rule)
        self._env.call_at(self._env.mono(), done)

    def _accept(self, pending: Pending) -> None:
        frame = pending.frame
        peer = pending.peer
        if not pending.is_genuine:
            self._on_fault(peer, "a frame must be signed by its origin")
        else:
            log = self._logs.use(Slot(TOPICS, frame.origin))
            if self._is_copy(peer, frame):
                self._copies.keep(frame, log.shared.seq)
            self._take(log, pending)
        pending.done()

    def _take(self, log: TopicLog, pending: Pending) -> None:
        """Append a verified frame to its log, or buffer it until the frames before it have arrived."""
        frame = pending.frame
        peer = pending.peer
        if log.fork:
            self._drop(DropReason.LOG_FORKED, frame.count)
        elif self._has(log, frame):
            self._on_repeated(peer, log.slot, frame)
        elif frame.last <= log.head.seq or frame.first in log.buffered:
            self._forks.judge(log, frame)
        elif frame.first <= log.head.seq + 1 and not self._succession.admits(log):
            self._logs.buffer(log, pending)
        elif frame.first <= log.head.seq + 1:
            self._grow(log, frame, peer, is_delivered=pending.is_delivered)
            self._take_buffered(log)
        elif not (frame.hlc & DIRECT and self._receiver.is_only_copy(log, frame)):
            self._logs.buffer(log, pending)
            if frame.hlc & SUMMARISES:
                self._take_buffered(log)
            if frame.hlc & DIRECT:
                self._receiver.on_gap(log)
            elif frame.first > log.head.seq:
                self._feed(Gap(peer, log.slot, frame.first))

    def _take_buffered(self, log: TopicLog) -> None:
        """Append the buffered frames that no longer follow a gap."""
        while log.buffered and self._succession.admits(log):
            if (pending := self._logs.next_buffered(log)) is None:
                if not self._skip_segment(log):
                    break
            elif pending.frame.last > log.head.seq:
                self._grow(log, pending.frame, pending.peer)
        if 0 < log.more_after <= log.head.seq:
            self._receiver.fetch(log)

    def _segment_before(self, log: TopicLog) -> SegmentSummary | None:
        """Return the summary of the direct segment before the first buffered frame, if there is one."""
        frame = log.buffered[min(log.buffered)].frame if log.buffered else None
        return first_item(frame)[1] if frame is not None and frame.hlc & SUMMARISES else None

    def _skip_segment(self, log: TopicLog) -> bool:
        """Skip the direct segment before the buffered frames, if it has no subscriber and nothing else is missing."""
        if (segment := self._segment_before(log)) is None or segment.after > log.head.seq:
            return False
        if self._readers.wants(segment.topics):
            self._receiver.on_gap(log)
            return False
        log.move(Head(min(log.buffered) - 1, GENESIS), self._env.mono())
        return True

    def _pass_over(self, log: TopicLog, skip: int, lost: int) -> None:
        """Skip the direct messages up to ``skip``, and count the missing ones up to ``lost``."""
        if skip > log.head.seq:
            log.move(Head(skip, GENESIS), self._env.mono())
        self._take_buffered(log)
        self._lose(log, lost, is_shared=False)

    def _grow(self, log: TopicLog, frame: SignedFrame, source: NodeId | None, *, is_delivered: bool = False) -> None:
        """Append the next frame of ``log``, relay it, and deliver it unless that has been done."""
        # After a gap, the head has no hash and its sequence is only a peer's claim. A mismatch then proves no fork.
        missed = log.head.seq > 0 and log.head.hash == GENESIS
        if not missed and (frame.first, frame.previous) != (log.head.seq + 1, log.head.hash):
            self._drop(DropReason.LOG_FORKED, frame.count)
            self._forks.judge(log, frame)
            return
        log.move(Head(frame.last, frame.digest), self._env.mono(), frame.first)
        self._window.add(log.slot, frame.first, frame.last, frame.raw, is_direct=bool(frame.hlc & DIRECT))
        if not frame.hlc & DIRECT:
            log.shared = log.head
            self._feed(Held(log.slot, frame.first, log.head, source, len(frame.raw)))
        elif source is not None:
            self._receiver.on_frame(log)
        if not is_delivered:
            self._readers.deliver(frame, is_own=source is None)

    # -- logs with two histories -------------------------------------------------------------------------------------

    def is_proven(self, proof: Proof) -> bool:
        """Whether that log is known to have two histories already."""
        log = self._logs.get(proof.slot)
        return log is not None and log.proof is not None

    def on_proof(self, peer: NodeId, proof: Proof) -> None:
        """``peer`` proved that a publisher has signed two histories of a log."""
        self._forks.prove(self._logs.use(proof.slot), proof)

    def on_ihave(self, peer: NodeId, message: IHave) -> IHave:
        """Compare a neighbour's heads with this node's. Return the message without the logs that were read and evicted,
        which must not be fetched again."""
        stale = set()
        for entry in message.entries:
            if entry.stream != TOPICS:
                continue
            slot = Slot(TOPICS, Origin(entry.origin))
            if (log := self._logs.get(slot)) is not None:
                self._forks.compare(peer, log, entry)
                self._share(log, entry.seq)
            elif entry.seq <= self._logs.end_of(slot):
                stale.add(entry)
        return IHave([entry for entry in message.entries if entry not in stale]) if stale else message

    def _share(self, log: TopicLog, seq: int) -> None:
        """A neighbour has the log up to ``seq``. If this node is past that, the overlay must not ask for it."""
        if log.shared.seq < seq <= log.head.seq and not log.fork:
            log.shared = Head(seq, GENESIS)
            self._feed(Held(log.slot, 0, log.shared, None, 0))

    def _spread(self, evidence: Evidence) -> None:
        for outlet in self._outlets():
            self._send(outlet.peer, evidence)

    def _on_forked(self, log: TopicLog) -> None:
        """Drop the buffered frames of a forked log. If it is this node's, another process has its key: start anew."""
        for pending in self._logs.empty_buffered(log):
            self._drop(DropReason.LOG_FORKED, pending.frame.count)
        if log is self._logs.own:
            self._publisher.renew(new_log_id(self._env, self._run))
            self.direct.renew()
            self._credit.renew()
            self._logs.renew(self.own_slot)
            self._emit(LogRenewed(log.slot.origin, self.own_slot.origin, "another signs with this node's key"))

    @property
    def own_slot(self) -> Slot:
        return Slot(TOPICS, Origin.of(self._identity.id, self._publisher.log))

    def _on_readers_changed(self) -> None:
        self._subscribers.schedule_listing()

    def _on_sealed(self, frame: SignedFrame) -> None:
        self._grow(self._logs.own, frame, None)
        self.direct.on_sealed(frame)
        if self._joined is None or self.is_unheard:
            self._unheard = frame.last

    def _paced_by(self) -> Iterable[Outlet]:
        return self.direct.outlets() or self._outlets()

    def members_changed(self) -> None:
        self._subscribers.members_changed()
        self.direct.members_changed()
        self._credit.members_changed()
        self._copies.wake()

    def _on_fetch(self, peer: NodeId, fetch: TopicFetch) -> None:
        if fetch.origin == self._logs.own.slot.origin:
            self.direct.on_fetch(peer, fetch)
        else:
            self._copies.on_fetch(peer, fetch)

    # -- neighbours --------------------------------------------------------------------------------------------------

    def linked(self, peer: NodeId) -> None:
        """Send a new neighbour the recent and current heads of all logs, and the known proofs of forks."""
        if self._joined is None:
            self._joined = self._env.mono()
        logs = [log for log in self._logs if log.shared.seq and not log.fork]
        for past in past_messages(logs, self._env.mono()):
            self._send(peer, past)
        if ends := self._logs.latest_ends():
            self._send(peer, Past([], ends))
        held = [Have(log.slot.stream, log.slot.origin, *log.shared) for log in logs]
        for at in range(0, len(held), ENTRIES_MAX):
            self._send(peer, IHave(held[at : at + ENTRIES_MAX]))
        for log in logs:
            log.asked.pop(peer, None)
        for proof in [log.proof for log in self._logs if log.proof is not None][-PROOFS_SENT_MAX:]:
            self._send(peer, proof)

    @property
    def _age(self) -> int:
        """Nanoseconds since the first link."""
        return 0 if self._joined is None else self._env.mono() - self._joined

    def _on_past(self, peer: NodeId, message: Past) -> None:
        """Start each older log at the head that a neighbour had when this node joined.

        The first neighbour may be behind or new itself, so the others count too until a frame of the log is accepted.
        """
        age = self._age
        if news := [*filter(self._on_evicted, message.evicted[-ENDS_SENT_MAX:])]:
            for outlet in self._outlets():  # they may have been partitioned together with this node
                if outlet.peer != peer:
                    self._send(outlet.peer, Past([], news))
        if age >= JOINING_NS:
            return
        # What ``peer`` has published itself is wanted from further back, since it may be the new node and have
        # published before it had a link. That reaches back at most to the start of this node.
        waited = min(self._env.mono() - self._began, age + JOINING_NS)
        for entry in message.entries:
            slot = Slot(TOPICS, Origin(entry.origin))
            if entry.seq <= self._logs.end_of(slot):
                continue
            is_recent = entry.ago * MILLISECOND < (waited if slot.origin.node == peer else age)
            if is_recent or (log := self._logs.use(slot)) is self._logs.own:
                continue
            if log.head.hash == GENESIS and log.head.seq < entry.seq and not log.fork:
                self._begin(log, entry.seq)
                self._take_buffered(log)

    def _on_evicted(self, end: Had) -> bool:
        """Count what this node has missed of a log that a neighbour has evicted. Return whether to pass that on."""
        slot = Slot(TOPICS, Origin(end.origin))
        ago = min(end.ago * MILLISECOND, AGO_MAX_NS)
        if self._is_asked(None, slot):
            return False
        if (log := self._logs.get(slot)) is not None:
            if log is not self._logs.own and not log.fork:
                self._lose(log, end.seq)
        elif (missed := end.seq - self._logs.end_of(slot)) > 0:
            self._logs.set_end(slot, end.seq, end.seq, self._env.mono() - ago)
            self._forget(slot)
            if ago < self._age:
                self._readers.lose(missed, DropReason.MISSED)
                return True
        return False

    def _evict(self, log: TopicLog) -> None:
        """Deliver what waits in ``log``, and count what is known to be missing."""
        if not log.fork:
            log.is_admitted = True
            self._take_buffered(log)
            self._lose(log, max([0, *log.buffered, *self._lacking.get(log.slot, {}).values()]), is_shared=False)
        self._forget(log.slot)

    def _begin(self, log: TopicLog, seq: int) -> None:
        """Skip the messages of ``log`` up to ``seq``. The hash of the new head is unknown, so it is ``GENESIS``."""
        log.move(Head(seq, GENESIS), self._env.mono())
        log.shared = log.head
        self._feed(Held(log.slot, 0, log.head, None, 0))

    def _on_gone(self, peer: NodeId, message: Gone) -> None:
        """Handle the answer that ``peer`` no longer has the messages up to ``message.seq``.

        They do not count as lost yet. ``peer`` may be new, and a neighbour that has them may announce them in a moment.
        """
        slot = Slot(message.stream, Origin(message.origin))
        if not self.holds(slot) or not self._is_asked(peer, slot):
            return
        log = self._logs.use(slot)  # no frame of it may have come yet
        if log is self._logs.own or log.fork or message.seq <= log.head.seq:
            return
        if not log.spent:
            head = log.head
            self._env.call_at(self._env.mono() + OTHER_SOURCE_WAIT_NS, lambda: self._give_up(log, head))
        log.spent[peer] = message.seq
        self._feed(Spent(slot, tuple(log.spent)))

    def _give_up(self, log: TopicLog, head: Head) -> None:
        """Count the gap after ``head`` as lost, unless the log has advanced or another neighbour is being asked."""
        if self._is_closed or log.head != head or log.fork or self._logs.get(log.slot) is not log:
            return
        self._feed(Spent(log.slot, tuple(log.spent)))
        if self._is_asked(None, log.slot):
            self._env.call_at(self._env.mono() + OTHER_SOURCE_WAIT_NS, lambda: self._give_up(log, head))
        else:
            self._lose(log, min(log.spent.values()))

    def _lose(self, log: TopicLog, seq: int, *, is_shared: bool = True) -> None:
        """Advance ``log`` to ``seq``: deliver its buffered frames, and count the messages between them as missed.

        With ``is_shared``, neighbours have reported the loss. The shared head then advances too, and this stops before
        a direct segment that may still be supplied.
        """
        while log.head.seq < seq:
            upto = min(seq, min(log.buffered, default=seq + 1) - 1)
            if (segment := self._segment_before(log)) is not None and segment.after > log.head.seq:
                upto = min(upto, segment.after)
            elif segment is not None and is_shared and self._receiver.expects(log):
                return  # the neighbours never had this segment, but its publisher does, or a member with copies
            if upto > log.head.seq:
                if log.head.seq or self._age >= JOINING_NS:  # else it was published before this node joined
                    self._readers.lose(upto - log.head.seq, DropReason.MISSED)
                if is_shared:
                    self._begin(log, upto)
                else:
                    log.move(Head(upto, GENESIS), self._env.mono())
            else:
                # The next frame is buffered, and the gap comes after it. Stop waiting for the publisher's earlier
                # logs (``succession.py``), or this loop could not advance.
                log.is_admitted = True
            self._take_buffered(log)
            if log.fork:
                return

    # -- frames out --------------------------------------------------------------------------------------------------

    def holds(self, slot: Slot) -> bool:
        """Whether ``slot`` is a topic log."""
        return slot.stream == TOPICS

    def frame_at(self, slot: Slot, first: int) -> bytes | None:
        """Return the frame that begins at ``first``, if it is still in the window."""
        return self._window.at(slot, first)

    def serve(self, slot: Slot, after: int, bytes_max: int) -> tuple[list[bytes], int]:
        """Return the frames for a neighbour that has the log up to ``after``, and the sequence that it then reaches.

        Direct frames are reported as ``Gone``, because only a ``TopicFetch`` shows since when a subscriber wants them.
        """
        log = self._logs.get(slot)
        if (end := self._logs.end_of(slot, shared=True)) > after:
            return [encode(Gone(slot.stream, slot.origin, end))], end
        if log is None or log.fork or after >= log.shared.seq:
            return [], after
        begin, frames, last = self._window.after(slot, after, bytes_max, shared_only=True)
        if not frames or begin >= log.shared.seq:
            begin = log.shared.seq
            last = log.shared.seq
            frames = []
        if log is self._logs.own and last >= self._unheard:
            self._unheard = 0
        gone = [encode(Gone(slot.stream, slot.origin, begin))] if begin > after else []
        return gone + frames, last
