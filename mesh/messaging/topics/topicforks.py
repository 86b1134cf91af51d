"""Detects a publisher that signed two versions of its log, and tells the other members.

A publisher that tells half of its neighbours one thing and half another is not seen by either half alone. So what
neighbours say of a log's head is compared with what it was here, and where that differs the neighbour is asked for its
frame: both together are the proof (``mesh.state.replica.fork_proof``, as for spaces). From then on nobody takes, relays
or asks for anything of that log. What was delivered of it before stays delivered.
"""

from __future__ import annotations

from collections.abc import Callable

from mesh.base.messages import Evidence, Have, Want
from mesh.messaging.topics.topiclog import TopicLog
from mesh.messaging.topics.window import Window
from mesh.protocol.effects import Event, Forked
from mesh.protocol.facts import Fact, LogForked
from mesh.state.replica.fork_proof import Proof
from mesh.transport.frame import GENESIS, SignedFrame, parse
from mesh.transport.identity import NodeId

PROOFS_TOLD_MAX = 256  # to a new neighbour, the latest; each is about 600 bytes


class TopicForks:
    """Of all logs of one node. ``spread`` tells every neighbour, ``ask`` one of them; ``forked`` hears of each log."""

    def __init__(
        self, window: Window, *, tell: Callable[[Fact], None], feed: Callable[[Event], None],
        ask: Callable[[NodeId, Want], object], spread: Callable[[Evidence], None],
        forked: Callable[[TopicLog], None],
    ) -> None:  # fmt: skip
        self._window, self._tell, self._feed = window, tell, feed
        self._ask, self._spread, self._forked = ask, spread, forked

    def differs(self, log: TopicLog, frame: SignedFrame) -> bool:
        """Whether other bytes are held at its place, so that it is worth its verification. Cheap: most are repeats."""
        held = self._held(log, frame)
        return held is not None and held != frame.raw

    def judge(self, log: TopicLog, frame: SignedFrame) -> None:
        """``frame`` is genuine, and not of the history held here. Where what it contradicts is no longer in the
        window nothing can be proven to others; this node takes no more of that log all the same."""
        held = self._held(log, frame)
        proof = None if held is None else Proof.of(parse(held), frame)
        if proof is not None:
            self.prove(log, proof)
        elif frame.first > log.head.seq:
            self._end(log, frame.first)

    def _held(self, log: TopicLog, frame: SignedFrame) -> bytes | None:
        """What is held that both may cover: the frame at its place, or the newest one."""
        if (early := log.aside.get(frame.first)) is not None:
            return early.frame.raw
        held = self._window.at(log.slot, frame.first)
        if held is None and 0 < log.begins <= frame.last:
            held = self._window.at(log.slot, log.begins)
        return held

    def compare(self, peer: NodeId, log: TopicLog, entry: Have) -> None:
        """``peer`` stood so in this log. Where this node stood otherwise at that sequence, the peer's frames show it:
        all that are in its window, since a liar may have cut its frames otherwise."""
        if log.fork or entry.head == GENESIS or peer in log.asked:
            return
        if any(head.seq == entry.seq and entry.head != head.hash != GENESIS for head in log.recent):
            log.asked[peer] = None
            self._ask(peer, Want(log.slot.stream, log.slot.origin, 0))

    def prove(self, log: TopicLog, proof: Proof) -> None:
        """End ``log``, and tell everybody why. Only the first proof counts."""
        if log.proof is None:
            log.proof = proof.message
            self._end(log, proof.seq)
            self._spread(log.proof)

    def _end(self, log: TopicLog, seq: int) -> None:
        if not log.fork:
            log.fork = seq
            self._tell(LogForked(log.slot.origin, "topics", seq))
            self._feed(Forked(log.slot.origin))
            self._forked(log)
