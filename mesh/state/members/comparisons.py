"""Detects and repairs divergence: two members have the same changes of a space, but different states.

Anti-entropy compares only the heads of the logs, which is enough among honest members. But a dishonest writer can make
the states differ (``crdt.engine.fingerprint``). So in each round a node sends the fingerprint of each space to one
random writer. If their heads are equal and their fingerprints are not, both report it, and one adopts the other's
state. A reader always does. Of two writers, the one with the smaller fingerprint does.

Law    without further writes the greatest fingerprint among the writers reaches all members with the same heads.
Cost   one message per space and round. A state is hashed once for each version that is compared.
Source push-pull anti-entropy, Demers et al. 1987, section 1.3.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping

from msgspec import Struct, field

from gossamer.crdt.engine.fingerprint import Fingerprint, Hasher
from gossamer.mesh.base.dispatch import Handled
from gossamer.mesh.base.messages import Have, StateAsk, StateHash
from gossamer.mesh.protocol.facts import StateDiverged
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.disk.pieces import PieceReader
from gossamer.mesh.state.replica.model.actions import Actions, Deciding
from gossamer.mesh.state.replica.model.log import UNKNOWN_HASH
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.repair import divergence
from gossamer.mesh.state.replica.repair.divergence import StateVersion, version_of
from gossamer.mesh.state.replica.replica import Replica
from gossamer.transport.base import MILLISECOND, SECOND, Timer
from gossamer.transport.identity import NodeId, Origin, fingerprint
from gossamer.transport.spool import Bytes
from gossamer.transport.upkeep import UpkeepCall

STEP_NS = 20 * MILLISECOND  # between two spaces of a round
HASHED_BYTES_S = 50_000  # average rate per space: about 1 % of a CPU, however often peers ask


class _Compared(Struct):
    """The cached results of comparisons for one version of a space."""

    version: StateVersion
    fingerprint: Fingerprint | None = None
    is_signing: bool = False
    snapshot: Bytes | None = None  # for peers that ask, until the next round
    asked: set[NodeId] = field(default_factory=set)  # members whose state is to replace this one


class Comparisons:
    """Runs the rounds for all spaces. Any message may be lost, since the next round starts from the beginning."""

    def __init__(
        self,
        services: Services,
        replicas: Mapping[str, Replica],
        holders: Callable[[str], list[NodeId]],
        allows: Callable[[NodeId, str], bool],
    ) -> None:
        self._services = services
        self._replicas = replicas
        self._holders = holders  # the other members that hold a stream
        self.allows = allows  # whether a member may read a stream
        self._env = services.env
        self._me = services.identity.id
        self._rng = self._env.rng("comparisons")
        self._compared: dict[str, _Compared] = {}  # by stream
        self._hash_after: dict[str, int] = {}  # when each stream may be hashed again, in monotonic ns
        self._hashing: set[Replica] = set()
        self._reported: set[str] = set()  # the streams that were reported as diverged in this round
        self._due: deque[str] = deque()  # the streams that are left in this round
        self._salt = b""  # orders the members in this round, so that most spaces go to the same one
        self._timer: Timer | None = None
        self.handles: Handled = {StateHash: self._on_hash, StateAsk: self._on_ask}

    def open(self) -> None:
        """Schedule the next round at a random time, so that it does not always coincide with garbage collection."""
        wait_s = self._rng.uniform(0.5, 1.5) * self._services.config.gc_interval_s
        self._call_in(int(wait_s * SECOND), UpkeepCall(self._round))

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def end(self, replica: Replica) -> None:
        """Forget a space that was dropped or closed."""
        self._compared.pop(replica.name, None)
        self._hash_after.pop(replica.name, None)
        self._hashing.discard(replica)

    def _call_in(self, wait_ns: int, callback: Callable[[], None]) -> None:
        self._timer = self._env.call_at(self._env.mono() + wait_ns, callback)

    def _round(self) -> None:
        self._reported.clear()
        for known in self._compared.values():
            known.snapshot = None
        self._due = deque(self._replicas)
        self._salt = self._rng.randbytes(32)
        self._step()

    def _step(self) -> None:
        if not self._due:
            self.open()
            return
        self._call_in(STEP_NS, self._step)
        replica = self._replicas.get(self._due.popleft())
        if replica is not None and (peer := self._partner(replica)) is not None:
            replica.perform(self._begin(replica, peer))

    def _partner(self, replica: Replica) -> NodeId | None:
        return min(self.sources(replica), key=lambda node: fingerprint(self._salt, node), default=None)

    def sources(self, replica: Replica) -> list[NodeId]:
        """Return the other present members that hold the space, and whose state counts."""
        is_present = self._services.network.table.is_present
        return [node for node in self._holders(replica.name) if is_present(node) and self.writes(node, replica)]

    def writes(self, node: NodeId, replica: Replica) -> bool:
        """Whether a snapshot that ``node`` signs for the space counts."""
        return self._services.rights is None or self._services.rights.vouches(node, replica.title)

    def _post(self, peer: NodeId, message: StateHash | StateAsk) -> None:
        if self.allows(peer, message.stream):
            self._services.network.post(peer, message)

    def _current(self, replica: Replica) -> _Compared | None:
        version = version_of(replica.state)
        if version is None:
            return None
        known = self._compared.get(replica.name)
        if known is None or known.version != version:
            known = _Compared(version)
            self._compared[replica.name] = known
        return known

    def _find_comparable(self, peer: NodeId, message: StateHash | StateAsk) -> tuple[Replica, _Compared] | None:
        """Return the space of a message, if ``peer`` may read it and has the same changes."""
        replica = self._replicas.get(message.stream)
        if replica is None or not self.allows(peer, message.stream):
            return None
        known = self._current(replica)
        return (replica, known) if known is not None and known.version.heads == message.heads else None

    def _fingerprint(self, replica: Replica, known: _Compared) -> Deciding[Fingerprint | None]:
        """Return the fingerprint, or ``None`` if the space has changed, is being hashed, or was hashed too recently."""
        is_due = replica not in self._hashing and self._env.mono() >= self._hash_after.get(replica.name, 0)
        if known.fingerprint is None and is_due:
            hasher = Hasher()
            self._hashing.add(replica)
            if (yield from divergence.read(replica.state, hasher.write, live=True)):
                known.fingerprint = hasher.finish()
            self._hashing.remove(replica)
            self._hash_after[replica.name] = self._env.mono() + hasher.size * SECOND // HASHED_BYTES_S
        return known.fingerprint

    def _begin(self, replica: Replica, peer: NodeId) -> Actions:
        known = self._current(replica)
        if known is None:
            return
        mine = yield from self._fingerprint(replica, known)
        if mine is not None:
            self._post(peer, StateHash(replica.name, known.version.heads, *mine, is_answer=False))

    def _on_hash(self, peer: NodeId, message: StateHash) -> None:
        if found := self._find_comparable(peer, message):
            replica, known = found
            replica.perform(self._compare(replica, known, peer, message))
        else:
            self._ask_if_whole(peer, message)

    def _ask_if_whole(self, peer: NodeId, message: StateHash) -> None:
        """Ask for the state of ``peer`` if it has the same changes without this node's holes. A join then fills them.

        ``repairs.py`` is quicker, but a peer does not compact for it if it reads no blocks, or this node is a reader.
        """
        replica = self._replicas.get(message.stream)
        version = None if replica is None else version_of(replica.state)
        if version is not None and version.heads != version.whole_heads == message.heads:
            self._post(peer, StateAsk(message.stream, message.heads))

    def _compare(self, replica: Replica, known: _Compared, peer: NodeId, message: StateHash) -> Actions:
        mine = yield from self._fingerprint(replica, known)
        theirs = Fingerprint(message.size, message.hash)
        if mine is None or mine == theirs:
            return
        self._report(replica, peer)
        if self.writes(peer, replica) and (theirs > mine or not self.writes(self._me, replica)):
            known.asked.add(peer)
            self._post(peer, StateAsk(replica.name, message.heads))
        if not message.is_answer:
            self._post(peer, StateHash(replica.name, message.heads, *mine, is_answer=True))

    def peer_holds(self, peer: NodeId, entries: Iterable[Have]) -> None:
        """Report if ``peer`` has another history of a third member's log than the one that is compacted here.

        This is not repaired. A proof of the fork cannot undo a compaction, and the heads never become equal.
        """
        for entry in entries:
            replica = self._replicas.get(entry.stream)
            origin = Origin(entry.origin)
            log = None if replica is None else replica.logs.get(origin)
            if replica is None or log is None or not 0 < entry.seq == log.floor.seq:
                continue
            if log.floor.hash == UNKNOWN_HASH or replica.state.is_finished(log.actor):  # one side may lack the hash
                continue
            if entry.head != log.floor.hash and origin.node not in (self._me, peer):  # else it may be a backup
                self._report(replica, peer)

    def _report(self, replica: Replica, peer: NodeId) -> None:
        if replica.name not in self._reported:
            self._reported.add(replica.name)
            self._services.emit(StateDiverged(replica.title, peer))

    def _on_ask(self, peer: NodeId, message: StateAsk) -> None:
        if found := self._find_comparable(peer, message):
            replica, known = found
            if self.writes(self._me, replica):
                replica.perform(self._send_state(replica, known, peer))

    def _send_state(self, replica: Replica, known: _Compared, peer: NodeId) -> Actions:
        # Only a hashed version is sent, and it is encoded once per round. That bounds the work that peers can cause.
        if known.snapshot is None and known.fingerprint is not None and not known.is_signing:
            known.is_signing = True
            known.snapshot = yield from divergence.signed_state(replica.state)
            known.is_signing = False
        if known.snapshot is not None and self.allows(peer, replica.name):
            self._services.network.send_snapshot(peer, replica.name, PieceReader(known.snapshot))

    def has_asked(self, replica: Replica, peer: NodeId) -> bool:
        """Whether ``peer`` was asked for its state."""
        known = self._compared.get(replica.name)
        return known is not None and peer in known.asked

    def take(self, replica: Replica, snapshot: Snapshot, peer: NodeId) -> bool:
        """Adopt the verified ``snapshot`` if it is the state that ``peer`` was asked for, and return whether it is."""
        known = self._compared.get(replica.name)
        if known is None or peer not in known.asked or known is not self._current(replica):
            return False
        if divergence.heads_of(snapshot) != known.version.heads:
            return False
        known.asked.remove(peer)
        replica.perform(divergence.adopt(replica.state, snapshot, peer))
        return True
