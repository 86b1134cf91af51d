"""Detects equivocation (a publisher has signed two versions of its topic log), and notifies the other members.

If a publisher sends different frames to different neighbours, none of them can see that alone. So each node compares
the heads that its neighbours announce with its own, and fetches their frames if they differ. Two conflicting frames are
the proof, as for spaces (``mesh.state.replica.model.fork_proof``). After that, no node accepts, relays or fetches
frames of that log. Messages that were delivered before are not taken back.
"""

from collections.abc import Callable

from gossamer.mesh.base.messages import Evidence, Have, Want
from gossamer.mesh.messaging.topics.topiclog import TopicLog
from gossamer.mesh.messaging.topics.window import Window
from gossamer.mesh.protocol.effects import Event, Forked
from gossamer.mesh.protocol.facts import Fact, LogForked
from gossamer.mesh.state.replica.model.fork_proof import Proof
from gossamer.transport.frame import GENESIS, SignedFrame, parse
from gossamer.transport.identity import NodeId

PROOFS_SENT_MAX = 256  # to a new neighbour, the latest; each is about 600 bytes


class TopicForks:
    """Finds and proves forks in the topic logs of one node."""

    def __init__(
        self, window: Window, *, emit: Callable[[Fact], None], feed: Callable[[Event], None],
        ask: Callable[[NodeId, Want], object], spread: Callable[[Evidence], None],
        forked: Callable[[TopicLog], None],
    ) -> None:  # fmt: skip
        self._window = window
        self._emit = emit
        self._feed = feed  # passes an event to the protocol stack
        self._ask = ask  # sends to one neighbour
        self._spread = spread  # sends to all neighbours
        self._forked = forked  # called once for each forked log

    def differs(self, log: TopicLog, frame: SignedFrame) -> bool:
        """Whether a different frame is held at its position. Only then is a repeat worth verifying."""
        held = self._held(log, frame)
        return held is not None and held != frame.raw

    def judge(self, log: TopicLog, frame: SignedFrame) -> None:
        """Handle a verified frame that contradicts ``log``.

        Without the conflicting frame, nothing can be proven to others. If the new frame is beyond the head, this node
        ends the log all the same.
        """
        held = self._held(log, frame)
        proof = None if held is None else Proof.of(parse(held), frame)
        if proof is not None:
            self.prove(log, proof)
        elif frame.first > log.head.seq:
            self._end(log, frame.first)

    def _held(self, log: TopicLog, frame: SignedFrame) -> bytes | None:
        """Return the frame with which it may conflict: the one at its position, or else the newest."""
        if (early := log.buffered.get(frame.first)) is not None:
            return early.frame.raw
        held = self._window.at(log.slot, frame.first)
        if held is None and 0 < log.begins <= frame.last:
            held = self._window.at(log.slot, log.begins)
        return held

    def compare(self, peer: NodeId, log: TopicLog, entry: Have) -> None:
        """Fetch the frames of ``peer`` if its head differs from this node's at the same sequence.

        This asks for its whole window, since the two versions may be divided into frames differently.
        """
        if log.fork or entry.head == GENESIS or peer in log.asked:
            return
        if any(head.seq == entry.seq and entry.head != head.hash != GENESIS for head in log.recent):
            log.asked[peer] = None
            self._ask(peer, Want(log.slot.stream, log.slot.origin, 0))

    def prove(self, log: TopicLog, proof: Proof) -> None:
        """End ``log``, and send the proof to all neighbours. Only the first proof counts, which ends the flood."""
        if log.proof is None:
            log.proof = proof.message
            self._end(log, proof.seq)
            self._spread(log.proof)

    def _end(self, log: TopicLog, seq: int) -> None:
        if not log.fork:
            log.fork = seq
            self._emit(LogForked(log.slot.origin, "topics", seq))
            self._feed(Forked(log.slot.origin))
            self._forked(log)
