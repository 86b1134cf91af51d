"""The key-value store as a Raft state machine, plus the lease deadlines, which each voter tracks locally."""

import math
from collections.abc import Callable, Sequence

import msgspec

from gossamer.mesh.extensions.consensus.base.backend import Changes
from gossamer.mesh.extensions.consensus.embedded.store import Limits, Store
from gossamer.mesh.extensions.consensus.embedded.wire import (
    Checkpoint,
    Command,
    Expire,
    Query,
    Read,
    Refusal,
    Transact,
    Watch,
    encode,
    encode_result,
)

GRACE_S = 1.0  # a new leader leaves each lease this long for a renewal, or a third of its time to live if that is less
AGAIN_S = 1.0  # until an expiry or a checkpoint that was not applied is proposed again
CHECKPOINT_AFTER = 0.4  # fraction of the time to live; a holder renews before that, so most leases need none
CHECKPOINT_MAX_S = 60.0  # at most this long between two; a restart of the voters can add this much to a lease
WATCHES_MAX = 10_000  # whose positions are remembered; beyond it, all search the history again

_command = msgspec.msgpack.Decoder(Command).decode
_query = msgspec.msgpack.Decoder(Query).decode


class KeyValueMachine:
    """Implements ``StateMachine``. ``clock`` is monotonic, in seconds, and never influences the replicated state.

    Every voter counts a lease's time from when it applies the grant or the renewal. The holder counts from before it
    sent that command, so it gives up first, whichever voter leads by then.

    A voter that restarts applies these commands anew. So the leader records the time that is left in checkpoints, as
    etcd does. That is safe: the holder had at most that time when it was measured, and has less when it is applied.
    """

    def __init__(self, clock: Callable[[], float], limits: Limits | None = None) -> None:
        self._clock = clock
        self.store = Store(limits or Limits())
        self._deadlines: dict[int, float] = {}
        self._next_due = math.inf  # no deadline or checkpoint is earlier
        self._searched: dict[Watch, tuple[int, int]] = {}  # up to which revision it has no event; bytes passed over

    def apply(self, command: bytes) -> bytes:
        try:
            decoded = _command(command)
        except msgspec.MsgspecError:
            return encode_result(Refusal("unknown", "a command"))
        if isinstance(decoded, Transact):
            return self.store.apply(decoded)
        id = decoded.lease
        leases = self.store.leases
        before = leases[id].renewals if id in leases else None
        result = self.store.apply(decoded)
        if id not in leases:
            self._deadlines.pop(id, None)
        else:
            deadline = self._clock() + leases[id].left_s
            self._deadlines[id] = min(deadline, self._deadlines[id]) if leases[id].renewals == before else deadline
            self._next_due = min(self._next_due, self._deadlines[id], self._checkpoint_at(id))
        return result

    def _checkpoint_at(self, id: int) -> float:
        """Return when the next checkpoint is due, in whole seconds so that many leases share a search and an entry."""
        lease = self.store.leases[id]
        recorded_at = self._deadlines[id] - lease.left_s
        return math.ceil(recorded_at + min(max(CHECKPOINT_AFTER * lease.ttl_s, AGAIN_S), CHECKPOINT_MAX_S))

    def advance(self, generation: int) -> None:
        """See ``Store.advance``."""
        self.store.advance(generation)
        self._restart_deadlines()

    def snapshot(self) -> bytes:
        return self.store.snapshot()

    def restore(self, snapshot: bytes) -> None:
        self.store = Store.restored(snapshot, self.store.limits)
        self._restart_deadlines()

    def _restart_deadlines(self) -> None:
        """Count each lease's time from now, since it may have had its renewal or checkpoint a moment ago."""
        now = self._clock()
        self._deadlines = {id: now + each.left_s for id, each in self.store.leases.items()}
        self._next_due = now
        self._searched.clear()

    def read(self, query: bytes, now: float) -> bytes:
        """Answer a ``Read`` on the leader. It has every revision, except those that a recovery has lost."""
        return self.peek(query) or encode_result(Refusal("compacted", oldest=self.store.revision))

    def peek(self, query: bytes) -> bytes | None:
        """Answer a query, or None if this voter has nothing for it yet."""
        try:
            decoded = _query(query)
        except msgspec.MsgspecError:
            return encode_result(Refusal("unknown", "a query"))
        if isinstance(decoded, Read):
            if decoded.revision > self.store.revision:
                return None
            return encode_result(self.store.read(decoded.keys, decoded.limit, decoded.revision))
        if decoded.after > self.store.revision and not decoded.is_confirmed:
            return encode_result(Refusal("compacted", after=decoded.after, oldest=self.store.revision))
        return self._watch(decoded)

    def _watch(self, watch: Watch) -> bytes | None:
        """A watch without events learns the revision from time to time, so that it stays within the history."""
        searched, passed = self._searched.pop(watch, (watch.after, 0))
        changes = self.store.changes(watch.keys, searched)
        history = self.store.history
        if not isinstance(changes, Changes) or changes.events:
            return encode_result(changes)
        passed += sum(each.size for each in history.after(searched))
        if passed > history.bytes_max // 16:
            return encode_result(changes)
        if len(self._searched) >= WATCHES_MAX:
            self._searched.clear()
        self._searched[watch] = changes.revision, passed
        return None

    def lead(self, now: float) -> None:
        """Extend the leases that could not be renewed during the election. A whole time to live would delay the
        successor of a holder that has died together with the former leader."""
        for id, each in self.store.leases.items():
            self._deadlines[id] = max(self._deadlines[id], now + min(GRACE_S, each.ttl_s / 3))

    def due(self, now: float) -> Sequence[bytes]:
        """The expiries of leases whose time is over, and the checkpoints of others."""
        if now < self._next_due:
            return ()
        commands: list[Command] = []
        self._next_due = math.inf
        for id, deadline in self._deadlines.items():
            renewals = self.store.leases[id].renewals
            at = self._checkpoint_at(id)
            if deadline <= now:
                commands.append(Expire(id, renewals))
                self._deadlines[id] = now + AGAIN_S
            elif at <= now:
                commands.append(Checkpoint(id, renewals, deadline - now))
            self._next_due = min(self._next_due, self._deadlines[id], at if at > now else now + AGAIN_S)
        return [*map(encode, commands)]
