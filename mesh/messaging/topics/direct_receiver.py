"""Receives the topic frames that a publisher sends directly (``direct_sender.py``), and repairs or counts the gaps.

A direct frame goes from its publisher to the subscribers, and bypasses the overlay. Two other members may send one
too. A supplier has kept copies for a publisher that has stopped (``copies.py``). A witness is another subscriber,
which sends its last frame so that the two notice if the publisher has signed different versions of its log (a fork).

A publisher that cannot reach a subscriber notes the outstanding sequences in the directory, which all members
replicate. So the subscriber can count these messages as missed even if it never reaches the publisher again.
"""

from collections import deque
from collections.abc import Callable
from functools import partial

from gossamer.mesh.base.messages import TopicFetch, TopicOffer, TopicResume
from gossamer.mesh.messaging.topics.direct_sender import OFFER_NS, Reach
from gossamer.mesh.messaging.topics.readers import TopicReaders
from gossamer.mesh.messaging.topics.segments import DIRECT, first_item, topics_in
from gossamer.mesh.messaging.topics.subscribers import Subscribers
from gossamer.mesh.messaging.topics.topiclog import TOPICS, TopicLog, TopicLogs
from gossamer.mesh.messaging.topics.window import Window
from gossamer.mesh.protocol.effects import Slot
from gossamer.transport.base import SECOND, Env, Lane
from gossamer.transport.frame import SignedFrame, parse
from gossamer.transport.identity import NodeId, Origin

CLOCK_MAX = (1 << 63) - 1  # on the wire
SUPPLIERS_MAX = 256  # members whose copies are accepted at one time; the others offer theirs again
WITNESS_NS = 5 * SECOND  # between two frames of a publisher that are shown to another subscriber
RETURN_NS = 10 * SECOND  # without progress, after which missing direct messages are counted as lost


class DirectReceiver:
    """Fetches direct frames from their publisher, or from the members that hold copies.

    ``pass_over(log, skip, lost)`` skips the messages up to ``skip``, and counts the others up to ``lost`` as missed.
    """

    def __init__(
        self, env: Env, reach: Reach, subscribers: Subscribers, readers: TopicReaders, logs: TopicLogs, window: Window,
        pass_over: Callable[[TopicLog, int, int], None],
    ) -> None:  # fmt: skip
        self._env = env
        self._reach = reach
        self._subscribers = subscribers
        self._readers = readers
        self._logs = logs
        self._window = window
        self._pass_over = pass_over
        self._me = reach.table.me
        self._awaited: set[Origin] = set()  # logs with a gap that may still be filled
        self._witnessed: set[Origin] = set()  # logs for which ``_witness`` is scheduled
        self._suppliers: deque[tuple[NodeId, Origin]] = deque(maxlen=SUPPLIERS_MAX)
        self._is_closed = False
        reach.directory.on_outstanding.add(self._on_outstanding)

    def _log(self, peer: NodeId, origin: bytes) -> TopicLog | None:
        """Return the log if ``peer`` is its publisher and it has not forked. No other member may speak for it."""
        if Origin(origin).node != peer or peer == self._me:
            return None
        log = self._logs.use(Slot(TOPICS, Origin(origin)))
        return None if log.fork else log

    def on_offer(self, peer: NodeId, offer: TopicOffer) -> None:
        if Origin(offer.origin).node not in (peer, self._me):
            self._fetch_copies(peer, offer)
        elif (log := self._log(peer, offer.origin)) is not None:
            log.offered = offer.seq
            log.clock_offset = offer.clock - self._env.mono()
            self.fetch(log)

    def on_frame(self, log: TopicLog) -> None:
        """Schedule the comparison of an accepted direct frame with another subscriber."""
        if log.slot.origin not in self._witnessed:
            self._witnessed.add(log.slot.origin)
            self._env.call_at(self._env.mono() + WITNESS_NS, partial(self._witness, log))

    def _patterns(self, clock_offset: int) -> list[tuple[str, int]]:
        """Return the patterns with their start by the sender's clock. The delay of its offer makes them seem older,
        never newer, so no wanted message is skipped."""
        return [(text, max(0, min(at + clock_offset, CLOCK_MAX))) for text, at in self._readers.patterns().items()]

    def fetch(self, log: TopicLog) -> None:
        """Ask the publisher for the messages after the head of ``log``. This also acknowledges those up to the head."""
        patterns = self._patterns(log.clock_offset)
        log.more_after = 0
        self._reach.tunnel.post(log.slot.origin.node, TopicFetch(log.slot.origin, log.head.seq, log.offered, patterns))

    def on_gap(self, log: TopicLog) -> None:
        """Direct frames are missing: ask for an offer."""
        now = self._env.mono()
        origin = log.slot.origin
        if now >= log.ask_at and self._reach.table.is_present(origin.node):
            log.ask_at = now + OFFER_NS
            self._reach.tunnel.post(origin.node, TopicFetch(origin, log.head.seq, 0, []))
        self._await(log)

    def expects(self, log: TopicLog) -> bool:
        """Whether the publisher or a copy may still fill a gap. If not, it is counted after ``RETURN_NS``."""
        return log.slot.origin in self._awaited

    def on_resume(self, peer: NodeId, resume: TopicResume) -> None:
        if (origin := Origin(resume.origin)).node not in (peer, self._me):
            if resume.more_after:
                self._suppliers.append((peer, origin))
            self._skip_to_copy(resume)
        elif (log := self._log(peer, resume.origin)) is not None and resume.after <= log.head.seq:
            log.more_after = resume.more_after
            self._pass_over(log, resume.skip, resume.lost)

    def _witness(self, log: TopicLog) -> None:
        """Send the last frame to the next subscriber. If that has a different one, the two frames prove a fork."""
        self._witnessed.discard(log.slot.origin)
        raw = self._window.at(log.slot, log.begins)
        if raw is None or self._is_closed or not (frame := parse(raw)).hlc & DIRECT:
            return
        topic, _ = first_item(frame)
        others = [node for node in self._subscribers.of(topic) if node != frame.origin.node]
        if online := [*filter(self._reach.table.is_present, others)]:
            successor = next((node for node in online if node > self._me), online[0])
            self._reach.tunnel.post_frame(successor, Lane.SYNC, raw)

    # -- publishers that do not return -------------------------------------------------------------------------------

    def is_only_copy(self, log: TopicLog, frame: SignedFrame) -> bool:
        """Whether this node got a direct frame only to keep a copy. The gap before such a frame is not a loss."""
        is_behind = log.offered > log.head.seq or bool(log.buffered)
        return not is_behind and not (self._readers.is_any and self._readers.wants(topics_in(frame)))

    def is_supplier(self, peer: NodeId, origin: Origin) -> bool:
        """Whether ``peer`` has announced copies of that log."""
        return (peer, origin) in self._suppliers

    def _fetch_copies(self, peer: NodeId, offer: TopicOffer) -> None:
        origin = Origin(offer.origin)
        patterns = self._patterns(offer.clock - self._env.mono())
        log = self._logs.get(Slot(TOPICS, origin))
        if log is None:
            after = 0
        elif log.fork:
            after = offer.seq  # nothing more of a forked log is wanted
        else:
            after = log.head.seq
        self._reach.tunnel.post(peer, TopicFetch(origin, after, offer.seq, patterns))

    def _skip_to_copy(self, resume: TopicResume) -> None:
        """Skip as far as a supplier allows, but only up to the first buffered frame.

        The publisher has signed that frame. So a faulty supplier cannot move the head past messages that are yet to be
        published.
        """
        log = self._logs.get(Slot(TOPICS, Origin(resume.origin)))
        if log is not None and log.buffered and resume.after <= log.head.seq:
            self._pass_over(log, min(resume.skip, min(log.buffered) - 1), 0)

    def _on_outstanding(self, subscriber: str, origin: Origin) -> None:
        # A note that arrives with the directory, at the start, is about an earlier run of this node.
        if subscriber == str(self._me) and origin.node != self._me and not self._reach.joining.awaits("directory"):
            self._await(self._logs.use(Slot(TOPICS, origin)))

    def _await(self, log: TopicLog) -> None:
        if log.slot.origin not in self._awaited:
            self._awaited.add(log.slot.origin)
            self._env.call_at(self._env.mono() + RETURN_NS, partial(self._give_up, log, log.head.seq))

    def _give_up(self, log: TopicLog, seq: int) -> None:
        """Count the missing messages as lost if the head is still at ``seq``. If it has advanced, wait again."""
        origin = log.slot.origin
        self._awaited.discard(origin)
        after, upto = self._reach.directory.outstanding.get(str(self._me), {}).get(origin, (0, 0))
        upto = max(upto, log.offered, max(log.buffered, default=1) - 1)
        if self._is_closed or log.fork or self._logs.get(log.slot) is not log or upto <= log.head.seq:
            return
        if log.head.seq > seq:
            self._await(log)
        else:
            self._pass_over(log, after, upto)

    def close(self) -> None:
        self._is_closed = True
