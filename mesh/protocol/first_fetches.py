"""Tracks the initial sync of each space, so that ``space.ready()`` waits for all that neighbours have announced.

``Logs`` forgets the claims of a neighbour when its link ends, since it can ask no other node for them. A lost link
would then look like the end of the fetch, and ``space.ready()`` would return with a part of the space.

A claim is a neighbour's report that it holds more of a log than this node. The directory is the internal space that
lists which members hold which partial spaces. A joining node has it once ``Joining`` no longer awaits it.
"""

from collections.abc import Callable

from gossamer.mesh.protocol.effects import TRANSIENT, Slot
from gossamer.mesh.protocol.local_state import LocalState
from gossamer.transport.identity import NodeId


class FirstFetches:
    """Decides for each stream whether its first fetch is over.

    It is over once the node has the directory, has writes of other nodes, and lacks nothing that was announced. A
    stream that had such writes on disk at the start needs no first fetch, unless it is ``unfinished``.

    It remembers at most ``logs_max`` logs. Further ones are awaited only while their neighbour is linked.
    """

    def __init__(self, me: NodeId | None, logs_max: int, local: LocalState) -> None:
        self._me = me
        self._logs_max = logs_max
        self._awaits_directory = local.awaits_directory
        self.has_met = False  # whether a neighbour was met; all logs before that are from the disk
        self._stored: set[str] = set()  # streams with writes of other nodes from the disk
        self._received: set[str] = set()  # streams with such writes from neighbours
        # The claims that are not fetched yet. By stream, log and announcing node: the highest sequence number.
        self.awaited: dict[str, dict[Slot, dict[NodeId, int]]] = {}
        self._count = 0  # the number of logs in ``awaited``
        # The streams of which only a part has arrived. The runtime stores this set through ``on_unfinished``, or a
        # restarted node would take the part on its disk for a completed fetch.
        self.unfinished = set(local.unfinished)
        self._on_unfinished = local.on_unfinished

    def is_over(self, stream: str) -> bool:
        """Whether this node has fetched ``stream`` before."""
        if stream in self.awaited or stream in self.unfinished:
            return False
        # The neighbour that answers first may be new itself, and have only its own writes.
        return stream in self._stored or (stream in self._received and not self._awaits_directory())

    def on_new_log(self, slot: Slot) -> None:
        """Note that this node now holds the beginning of a log."""
        if slot.origin.node != self._me and not slot.stream.startswith(TRANSIENT):
            streams = self._received if self.has_met else self._stored
            streams.add(slot.stream)

    def on_claim(self, peer: NodeId, slot: Slot, seq: int) -> None:
        """Note that ``peer`` holds ``slot`` up to ``seq``, which is more than this node has."""
        if slot.stream.startswith(TRANSIENT) or self.is_over(slot.stream):
            return
        if slot not in self.awaited.get(slot.stream, ()):
            if self._count >= self._logs_max:
                return
            self._count += 1
        claims = self.awaited.setdefault(slot.stream, {}).setdefault(slot, {})
        claims[peer] = max(seq, claims.get(peer, 0))

    def on_held(self, slot: Slot, seq: int) -> None:
        """Note that this node holds ``slot`` up to ``seq``."""
        self.retain(slot, lambda peer, upto: upto > seq)
        if slot.stream in self._received:
            self.on_part(slot.stream)

    def on_part(self, stream: str) -> None:
        """Note that this node stores a part of ``stream``: frames, or blocks of a snapshot."""
        if stream in self.awaited:
            self._set_unfinished(stream, True)

    def _set_unfinished(self, stream: str, is_unfinished: bool) -> None:
        if is_unfinished != (stream in self.unfinished):
            self.unfinished ^= {stream}
            self._on_unfinished(stream, is_unfinished)

    def retain(self, slot: Slot, is_awaited: Callable[[NodeId, int], bool]) -> None:
        """Keep only the claims to ``slot`` for which ``is_awaited(peer, seq)`` holds."""
        logs = self.awaited.get(slot.stream)
        if logs is None or slot not in logs:
            return
        logs[slot] = {peer: upto for peer, upto in logs[slot].items() if is_awaited(peer, upto)}
        if not logs[slot]:
            del logs[slot]
            self._count -= 1
        if not logs:
            del self.awaited[slot.stream]
            self._set_unfinished(slot.stream, False)

    def forget_log(self, slot: Slot) -> None:
        self.retain(slot, lambda peer, upto: False)

    def forget(self, is_ended: Callable[[str], bool]) -> None:
        """Forget the streams that were dropped, or are no longer for all members."""
        for stream in [*filter(is_ended, self.awaited)]:
            self._count -= len(self.awaited.pop(stream))
        for stream in sorted(filter(is_ended, self.unfinished)):
            self._set_unfinished(stream, False)
        self._stored = {stream for stream in self._stored if not is_ended(stream)}
        self._received = {stream for stream in self._received if not is_ended(stream)}
