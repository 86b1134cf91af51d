"""Tries the addresses of a node in parallel, because a host often has several and only some are reachable.

A round goes through a candidate's addresses until one gives a link or all have failed. As in Happy Eyeballs
(RFC 8305), the attempts start a short time apart. A dead address thus delays the others by that time, and not by its
whole timeout.

A candidate is wanted if the overlay asks for a link to it. The attempts for all other candidates count as hinted. A
known node is a speculative candidate if no message needs a link to it either, so its round may be postponed.
"""

from collections import deque
from collections.abc import Callable

from gossamer.transport.base import SECOND, Conduit, DialFailed, DialFault, Env, Timer
from gossamer.transport.config import DialerConfig
from gossamer.transport.dialing.candidates import Candidate, Key
from gossamer.transport.opening import Opening
from gossamer.transport.timeouts import GrowingTimeouts

_OTHER_NODE = ("selfie", "copied-key", "unexpected-peer")  # outcomes of an address at which a different node answers


class DialAttempt:
    """An attempt to connect to one address: first a dial, then a handshake."""

    __slots__ = ("address", "dial", "is_hinted", "opening", "round")

    def __init__(self, round: DialRound, address: str) -> None:
        self.round = round
        self.address = address
        # The candidate may become wanted meanwhile, but the attempt must release the kind of slot that it took.
        self.is_hinted = not round.candidate.is_wanted
        self.dial: Timer | None = None
        self.opening: Opening | None = None  # the handshake, which the dialer starts

    @property
    def is_progressing(self) -> bool:
        """Whether the attempt waits for a process, and not for a host that may be unreachable."""
        record = self.round.candidate.addresses.get(self.address)
        if record is None or record.is_failed:
            return False  # a frozen process accepts connections too, so an address gets this credit only once
        # Not every transport can distinguish the stages of its dial.
        return self.opening is not None or getattr(self.dial, "is_progressing", False)

    def abandon(self) -> None:
        """Cancel the dial or the handshake, without any callback."""
        if self.dial is not None:
            self.dial.cancel()
        if self.opening is not None:
            self.opening.abandon()


class DialRound:
    """One pass through the addresses of a candidate."""

    __slots__ = ("attempts", "candidate", "is_over", "is_reported", "outcomes", "pending", "stagger", "waits_in")

    def __init__(self, candidate: Candidate, addresses: list[str]) -> None:
        self.candidate = candidate
        self.pending = deque(addresses)  # not tried yet
        self.attempts: dict[str, DialAttempt] = {}  # in progress, by address
        self.outcomes: dict[str, str] = {}  # why each address failed
        self.stagger: Timer | None = None  # starts the next attempt
        self.waits_in: deque[DialRound] | None = None  # the queue in which it waits for a dial slot
        self.is_over = False
        self.is_reported = False  # the dialer has reported the failure before the round ended

    @property
    def is_committed(self) -> bool:
        """Whether the other end may hold the link by now."""
        return any(attempt.opening is not None and attempt.opening.is_committed for attempt in self.attempts.values())

    @property
    def is_progressing(self) -> bool:
        return any(attempt.is_progressing for attempt in self.attempts.values())

    @property
    def is_refused(self) -> bool:
        """Whether every address refused the connection, except for those at which a different node answered."""
        outcomes = [outcome for outcome in self.outcomes.values() if outcome not in _OTHER_NODE]
        return bool(outcomes) and all(outcome == DialFault.REFUSED.value for outcome in outcomes)


class DialRounds:
    """Runs all rounds, with at most ``dials_max`` attempts at a time.

    Hints may take only ``hinted_dials_max`` of these slots, so that they cannot starve the links that the overlay
    wants. Other rounds wait in a queue. A candidate has at most one round, so the table of candidates bounds the
    queues. No callback runs inside ``start``.
    """

    def __init__(
        self, env: Env, config: DialerConfig, *,
        on_conduit: Callable[[DialAttempt, Conduit], None], on_attempt_failed: Callable[[DialAttempt, str, str], None],
        on_failed: Callable[[DialRound], None], on_freed: Callable[[DialAttempt], None],
        is_redundant: Callable[[Candidate], bool],
    ) -> None:  # fmt: skip
        self._env = env
        self._dials_max = config.dials_max
        self._hinted_max = config.hinted_dials_max
        self._stagger_ns = round(config.stagger_s * SECOND)
        self._timeout_ns = round(config.dial_timeout_s * SECOND)
        self._timeouts = GrowingTimeouts()  # by address
        self._on_conduit = on_conduit  # starts the handshake of an attempt
        self._on_attempt_failed = on_attempt_failed
        self._on_failed = on_failed  # all addresses of a round have failed
        self._on_freed = on_freed  # an attempt has ended, in whatever way
        self._is_redundant = is_redundant  # whether a queued hint is no longer worth a dial
        self._rounds: dict[Key, DialRound] = {}
        self._wanted: deque[DialRound] = deque()  # rounds for the overlay that wait for a slot
        self._hinted: deque[DialRound] = deque()  # all other rounds that wait for one
        self.dials = 0  # attempts in progress
        self._hinted_dials = 0  # how many of them are for hints

    def get(self, key: Key) -> DialRound | None:
        """Return the round that is in progress for this candidate, if any."""
        return self._rounds.get(key)

    @property
    def is_saturated(self) -> bool:
        """Whether a round for a speculative candidate would have to queue."""
        return self.dials >= self._dials_max or self._hinted_dials >= self._hinted_max

    def count_progressing(self) -> int:
        """Return the number of rounds that will probably give a link."""
        return sum(round.is_progressing for round in self._rounds.values())

    def shed_hints(self, keep: int) -> list[Candidate]:
        """Cancel the rounds for speculative candidates, except for the first ``keep``, and return their candidates."""
        hinted = [round for round in self._rounds.values() if round.candidate.is_speculative]
        # A candidate is deferred only once, so a steady stream of hints cannot starve it.
        surplus = [round for round in hinted[keep:] if not (round.candidate.was_deferred or round.is_committed)]
        for round in surplus:
            del self._rounds[round.candidate.key]
            self._end(round)
        return [round.candidate for round in surplus]

    def start(self, candidate: Candidate, addresses: list[str]) -> None:
        """Start a round. Without any address, it fails in the next turn of the loop."""
        round = self._rounds[candidate.key] = DialRound(candidate, addresses)
        if addresses:
            self._step(round)
        else:
            self._env.call_at(self._env.mono(), lambda: self._step(round))

    def extend(self, key: Key, addresses: list[str]) -> None:
        """Add addresses to a round in progress. If its candidate has become wanted, it leaves the queue of hints."""
        round = self._rounds.get(key)
        if round is None:
            return
        round.pending.extend(addresses)
        if round.waits_in is self._hinted and round.candidate.is_wanted:
            self._leave_queue(round)
        if round.pending and round.stagger is None:
            self._step(round)

    def fail(self, attempt: DialAttempt, outcome: str, detail: str) -> None:
        """Record that ``attempt`` has failed, and try the next address at once."""
        if not self.free(attempt):
            return
        round = attempt.round
        round.outcomes[attempt.address] = outcome
        self._on_attempt_failed(attempt, outcome, detail)
        self._step(round)
        self._pump()

    def free(self, attempt: DialAttempt) -> bool:
        """Remove an attempt from its round, and release its slot. Returns False if it was already removed."""
        if attempt.round.attempts.get(attempt.address) is not attempt:
            return False
        del attempt.round.attempts[attempt.address]
        self.dials -= 1
        self._hinted_dials -= attempt.is_hinted
        self._on_freed(attempt)
        return True

    def stop(self, key: Key) -> None:
        """Cancel the round of a candidate, without reporting a failure."""
        round = self._rounds.pop(key, None)
        if round is not None:
            self._end(round)
            self._pump()

    def _end(self, round: DialRound) -> None:
        round.is_over = True
        round.candidate.ended_ns = self._env.mono()
        round.pending.clear()
        self._leave_queue(round)
        if round.stagger is not None:
            round.stagger.cancel()
        for attempt in list(round.attempts.values()):
            self.free(attempt)
            attempt.abandon()

    def stop_all(self) -> None:
        # Empty the queues first. Otherwise each stopped round would pass its slot to one that then starts to dial.
        for round in list(self._rounds.values()):
            self._leave_queue(round)
            round.pending.clear()
        for key in list(self._rounds):
            self.stop(key)

    def _step(self, round: DialRound) -> None:
        """Dial the next address, or queue for a slot. Fail the round if no address and no attempt is left."""
        if round.is_over or round.waits_in is not None:
            return
        if round.stagger is not None:
            round.stagger.cancel()
            round.stagger = None
        if not round.pending:
            if not round.attempts:
                self.stop(round.candidate.key)
                self._on_failed(round)
            return
        is_wanted = round.candidate.is_wanted
        if self.dials >= self._dials_max or (not is_wanted and self._hinted_dials >= self._hinted_max):
            round.waits_in = self._wanted if is_wanted else self._hinted
            round.waits_in.append(round)
            return
        attempt = DialAttempt(round, round.pending.popleft())
        if attempt.address in round.attempts:  # hinted again while it is tried
            self._step(round)
            return
        round.attempts[attempt.address] = attempt
        self.dials += 1
        self._hinted_dials += attempt.is_hinted
        if round.pending:
            round.stagger = self._env.call_at(self._env.mono() + self._stagger_ns, lambda: self._staggered(round))
        timeout_ns = self._timeout_ns * self._timeouts.factor(attempt.address)
        attempt.dial = self._env.transport.dial(
            attempt.address, lambda outcome: self._dialed(attempt, outcome), timeout_ns
        )

    def _staggered(self, round: DialRound) -> None:
        round.stagger = None
        self._step(round)

    def _dialed(self, attempt: DialAttempt, outcome: Conduit | DialFailed) -> None:
        attempt.dial = None
        if isinstance(outcome, DialFailed):
            if outcome.was_accepted:
                self._timeouts.double(attempt.address)
            elif outcome.fault in (DialFault.TIMEOUT, DialFault.REFUSED):
                # TCP repeats a lost SYN ever more slowly, so a longer dial would notice the end of a partition later.
                self._timeouts.reset(attempt.address)
            self.fail(attempt, outcome.fault.value, outcome.detail)
        elif attempt.round.is_over:
            outcome.close("closed")
        else:
            self._on_conduit(attempt, outcome)

    def _leave_queue(self, round: DialRound) -> None:
        if round.waits_in is not None:
            round.waits_in.remove(round)
            round.waits_in = None

    def _pump(self) -> None:
        """Give free slots to the queued rounds, first to those that the overlay wants."""
        while self.dials < self._dials_max:
            if self._wanted:
                round = self._wanted[0]
            elif self._hinted and self._hinted_dials < self._hinted_max:
                round = self._hinted[0]
                if self._is_redundant(round.candidate):
                    del self._rounds[round.candidate.key]
                    self._end(round)
                    continue
            else:
                return
            self._leave_queue(round)
            self._step(round)
