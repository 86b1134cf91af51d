"""Schedules the dials and redials of each known node or address (a candidate), with back-off and jitter.

A new or returning node should be dialed at once. But neither a dead address nor a burst of hints, as at the start of a
large mesh, may cause a storm of connections.

A hint is a report of the addresses at which a node may be reached. A candidate is speculative if its id is known, but
neither the overlay nor a message needs a link to it. Its dial can therefore wait.

One link is enough for a node to learn all members, and for them to learn of it. So such candidates from LAN discovery
are dialed sparingly from both sides: a new node dials a few members at a time, and the members of a large mesh wait
before they dial it. Most of these hints have become redundant when their turn comes.
"""

from collections.abc import Callable

from gossamer.transport.backoff import FULL_JITTER, pause_after
from gossamer.transport.base import MILLISECOND, SECOND, Env, Timer
from gossamer.transport.config import DialerConfig
from gossamer.transport.dialing.candidates import Candidate, CandidateTable, Key
from gossamer.transport.dialing.dial_attempts import DialRounds
from gossamer.transport.identity import NodeId
from gossamer.transport.timeouts import Countdown
from gossamer.transport.upkeep import UpkeepCall

# The delay of a speculative dial while all dial slots are busy. When a large mesh starts, most of the hinted nodes are
# known members by then, and need no dial.
HINT_DELAY_NS = 50 * MILLISECOND
SERVED_NS = 2 * SECOND  # how often it is checked that the member at a given address is still present
LIVE = ("scout", "mdns")  # sources whose hints show that the node is running right now
_LASTING = ("bootstrap", "known")  # sources whose addresses are retried without limit


class DialSchedule:
    """Enters candidates into the table, and keeps a timer for the next round of each."""

    def __init__(
        self, env: Env, config: DialerConfig, candidates: CandidateTable, rounds: DialRounds, *,
        is_linked: Callable[[NodeId | None], bool], is_denied: Callable[[NodeId | None], bool],
        is_redundant: Callable[[Candidate], bool], delay_ns: Callable[[str, int], tuple[int, int] | None],
    ) -> None:  # fmt: skip
        self._env = env
        self._config = config
        self._candidates = candidates
        self._rounds = rounds
        self._rng = env.rng("dialer")
        self._is_linked = is_linked
        self._is_denied = is_denied
        self._is_redundant = is_redundant  # whether a candidate is not worth a dial at present
        self._is_closed = False
        self._defer_until = 0  # speculative dials before this time are deferred
        self._delay_ns = delay_ns  # see ``Dialer``
        self._waiting: dict[Candidate, None] = {}  # discovered nodes that wait for the dials in progress, oldest first
        self._waiting_timer: Timer | None = None

    # -- candidates --------------------------------------------------------------------------------------------------

    def enter(
        self, key: Key, node: NodeId | None, addresses: tuple[str, ...], *, is_wanted: bool = False, source: str = ""
    ) -> Candidate | None:
        """Create or update the candidate for ``key``, and return it. Returns None if the full table rejects it."""
        candidate = self._candidates.get(key)
        fresh: list[str] = []
        if candidate is None:
            candidate = Candidate(node)
            candidate.add(addresses)
            candidate.is_wanted = is_wanted
            candidate.is_lasting = source in _LASTING
            dropped = self._candidates.add(candidate)
            if dropped is not None:
                self.cancel(dropped)
                self._rounds.stop(dropped.key)
            if dropped is candidate:
                return None
        else:
            fresh = candidate.add(addresses)
            candidate.is_wanted |= is_wanted
            candidate.is_lasting |= source in _LASTING
        if source:
            candidate.sources[source] = None
        self._rounds.extend(key, fresh)
        return candidate

    def hint(self, node: NodeId | None, key: Key, addresses: tuple[str, ...], source: str) -> None:
        """Dial a hint now if it has a new address, or soon if it shows that the node is running."""
        known = self._candidates.get(key)
        known_addresses = set(known.addresses) if known is not None else set()
        candidate = self.enter(key, node, addresses, source=source)
        if candidate is None or self._rounds.get(key) is not None or self._is_linked(candidate.resolved):
            return
        now = self._env.mono()
        if known is not None and now < candidate.ignores_hints_until_ns:
            return
        if candidate.is_speculative and self._is_redundant(candidate):
            return
        if source in LIVE and candidate.is_speculative and (delay_ns := self._delay_ns(source, now)):
            # A repeated hint draws no second time, or the earliest of many draws would count.
            earliest = max(now, candidate.ended_ns + round(self._config.hint_gap_s * SECOND))
            if candidate.next_ns is None or candidate.next_ns > earliest + max(delay_ns):
                self.start_at(candidate, earliest + self._rng.randint(*delay_ns), sooner=True)
        elif known is None or not known_addresses.issuperset(addresses):
            if (self._rounds.is_saturated or self._defer_until > now) and candidate.is_speculative:
                self._defer_hints(candidate, now)
            else:
                self.start(candidate)
        elif source in LIVE:
            # The node is running, so its back-off is out of date. The gap keeps each packet from causing a dial.
            self.start_at(candidate, candidate.ended_ns + round(self._config.hint_gap_s * SECOND), sooner=True)

    def _defer_hints(self, newest: Candidate, now: int) -> None:
        """Postpone ``newest``, and all but a few of the hints that are being dialed."""
        self._defer_until = now + HINT_DELAY_NS
        for candidate in (newest, *self._rounds.shed_hints(self._config.crowd_dials)):
            candidate.was_deferred = True
            candidate.ended_ns = now  # so that a repeated hint does not start it sooner
            self.start_at(candidate, now + HINT_DELAY_NS, sooner=True)

    # -- timers ------------------------------------------------------------------------------------------------------

    def cancel(self, candidate: Candidate) -> None:
        """Cancel the scheduled round of ``candidate``. A round in progress continues."""
        if candidate.timer is not None:
            candidate.timer.cancel()
        candidate.timer = None
        candidate.next_ns = None
        self._waiting.pop(candidate, None)

    def start_at(self, candidate: Candidate, when_ns: int, *, sooner: bool = False) -> None:
        """Schedule the next round of ``candidate``. With ``sooner``, an earlier time that is already set stays."""
        if self._is_closed or (sooner and candidate.next_ns is not None and candidate.next_ns <= when_ns):
            return
        self.cancel(candidate)
        candidate.next_ns = max(when_ns, self._env.mono())
        candidate.timer = self._env.call_at(candidate.next_ns, UpkeepCall(self.start, candidate))

    def start(self, candidate: Candidate, *, has_waited: bool = False) -> None:
        """Start a round for ``candidate``, unless it has a link, needs none, or is being dialed."""
        self.cancel(candidate)
        if self._is_linked(candidate.node or candidate.resolved):
            candidate.insist = False
            return
        if self._is_redundant(candidate):
            if candidate.node is None:  # a different node may take over this address
                self.start_at(candidate, self._env.mono() + SERVED_NS)
            return
        key = candidate.key
        if self._is_closed or self._rounds.get(key) is not None or self._candidates.get(key) is not candidate:
            return
        if not has_waited and self._has_to_wait(candidate):
            self._waiting[candidate] = None
            self._arm_waiting()
            return
        addresses = [] if self._is_denied(candidate.node) else candidate.dial_order(self._env.mono())
        self._rounds.start(candidate, addresses)

    def _has_to_wait(self, candidate: Candidate) -> bool:
        """Whether dials in progress, here or on the node that was discovered, may make this one needless."""
        sources = [source for source in LIVE if source in candidate.sources]
        if not sources or not candidate.is_speculative or candidate.failures:
            return False
        is_heard_by_many = any(self._delay_ns(source, self._env.mono()) for source in sources)
        return is_heard_by_many or bool(self._waiting) or self._has_enough_dials()

    def _has_enough_dials(self) -> bool:
        return self._rounds.count_progressing() >= max(1, self._config.crowd_dials)

    def _arm_waiting(self) -> None:
        # No event shows that a host is silent, so this needs a timer. On a busy loop, it lasts as long as a join.
        if self._waiting and self._waiting_timer is None:
            self._waiting_timer = Countdown.in_env(self._env, HINT_DELAY_NS, self._start_waiting)

    def _start_waiting(self) -> None:
        self._waiting_timer = None
        while self._waiting and not self._has_enough_dials():
            self.start(next(iter(self._waiting)), has_waited=True)
        self._arm_waiting()

    def backoff_ns(self, failures: int) -> int:
        """Return the pause after consecutive failed rounds. It has full jitter, but is never zero."""
        pause_s = pause_after(failures, self._config.backoff_min_s, self._config.backoff_max_s, self._rng, FULL_JITTER)
        return 10 * MILLISECOND + round(pause_s * SECOND)

    def pause_ns(self, candidate: Candidate) -> int:
        """Return the pause before redialing a peer whose links are short-lived."""
        return min(self.backoff_ns(candidate.short_lives), round(self._config.short_lives_pause_s * SECOND))

    def close(self) -> None:
        """Cancel all timers, and start no further round."""
        self._is_closed = True
        if self._waiting_timer is not None:
            self._waiting_timer.cancel()
        for candidate in self._candidates:
            self.cancel(candidate)
