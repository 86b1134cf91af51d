"""Client sessions around the Raft state machine, which deduplicate retried commands so that each applies once.

Source: Ongaro 2014, "Consensus: Bridging Theory and Practice", section 6.3. Sessions end by use and size, never by
time, so that all voters end them at the same entry.
"""

from msgspec import Struct, msgpack

from gossamer.mesh.extensions.consensus.group.machine import StateMachine
from gossamer.mesh.extensions.consensus.group.wire import Advance, Commands, OpenSession

SESSIONS_MAX = 4096  # one for each run of a member; beyond it the least recently used expires
RESULT_BYTES_MAX = 32 << 20  # size of the results that are cached for retries; beyond it too
RESULT_OVERHEAD_BYTES = 64

_decode_entry = msgpack.Decoder(OpenSession | Commands | Advance).decode


class _Session(Struct, array_like=True):
    floor: int
    results: dict[int, bytes]


_decode_snapshot = msgpack.Decoder(tuple[int, list[tuple[int, _Session]], bytes]).decode


def _size(results: dict[int, bytes]) -> int:
    return sum(map(len, results.values())) + RESULT_OVERHEAD_BYTES * len(results)


class ReplicatedState:
    """The state to which log entries are applied: the state machine and the client sessions."""

    def __init__(self, machine: StateMachine) -> None:
        self.machine = machine
        self.generation = 0
        self._sessions: dict[int, _Session] = {}  # the least recently used first
        self._bytes = 0

    def apply(self, index: int, data: bytes) -> list[tuple[int, bytes]] | None:
        """The results of an entry, by the numbers of its calls. None: its session has expired, and it had no effect."""
        entry = _decode_entry(data)
        if isinstance(entry, Commands):
            return self._execute(entry)
        if isinstance(entry, Advance):
            self.advance(entry.generation)
        else:
            self._sessions[index] = _Session(0, {})
            self._expire()
        return []

    def _execute(self, entry: Commands) -> list[tuple[int, bytes]] | None:
        apply = self.machine.apply
        if not entry.session:
            return [(number, apply(command)) for number, command in entry.items]
        if (session := self._sessions.pop(entry.session, None)) is None:
            return None
        self._sessions[entry.session] = session
        self._bytes -= _size(session.results)
        if entry.floor > session.floor:
            session.floor = entry.floor
            session.results = {number: each for number, each in session.results.items() if number >= entry.floor}
        results = []
        known = session.results
        for number, command in entry.items:
            if number >= session.floor:  # below it the result is forgotten, so this may be a late copy
                if number not in known:
                    known[number] = apply(command)
                results.append((number, known[number]))
        self._bytes += _size(known)
        self._expire()
        return results

    def _expire(self) -> None:
        while len(self._sessions) > SESSIONS_MAX or self._bytes > RESULT_BYTES_MAX:
            self._bytes -= _size(self._sessions.pop(next(iter(self._sessions))).results)

    def advance(self, generation: int) -> None:
        """Enter ``generation``, unless that has happened."""
        if generation > self.generation:
            self.generation = generation
            self.machine.advance(generation)

    def snapshot(self, *, with_sessions: bool = True) -> bytes:
        """The state as bytes. A new group takes no sessions, since it numbers its entries anew."""
        sessions = list(self._sessions.items()) if with_sessions else []
        return msgpack.encode((self.generation, sessions, self.machine.snapshot()))

    def restore(self, snapshot: bytes) -> None:
        self.generation, sessions, data = _decode_snapshot(snapshot)
        self._sessions = dict(sessions)
        self._bytes = sum(_size(each.results) for _, each in sessions)
        self.machine.restore(data)
