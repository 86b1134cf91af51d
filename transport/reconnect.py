"""When to connect to each candidate again."""

from __future__ import annotations

from collections.abc import Callable

from .backoff import FULL_JITTER, pause_after
from .base import MILLISECOND, SECOND, Env
from .candidates import Candidate, CandidateTable, Key
from .config import DialerConfig
from .dial_attempts import Rounds
from .identity import NodeId
from .upkeep import UpkeepCall

# With all dials busy a mere hint waits so long: as a large mesh starts, most are members by then and need no dial.
CROWD_NS = 50 * MILLISECOND
SERVED_NS = 2 * SECOND  # how often it is checked that the member at a given address is still present
LIVE = ("scout", "mdns")  # a hint from these was spoken just now
_LASTING = ("bootstrap", "known")


class Schedule:
    """The time of each candidate's next round. ``is_linked``, ``is_denied`` and ``is_moot`` (a link is not worth a dial
    now) are the dialer's to say; nothing starts once it is closed."""

    def __init__(
        self, env: Env, config: DialerConfig, candidates: CandidateTable, rounds: Rounds, *,
        is_linked: Callable[[NodeId | None], bool], is_denied: Callable[[NodeId | None], bool],
        is_moot: Callable[[Candidate], bool],
    ) -> None:  # fmt: skip
        self._env, self._config, self._candidates, self._rounds = env, config, candidates, rounds
        self._rng = env.rng("dialer")
        self._is_linked, self._is_denied, self._is_moot = is_linked, is_denied, is_moot
        self._is_closed = False
        self._crowd_until = 0  # hints that come before wait

    # -- who ---------------------------------------------------------------------------------------------------------

    def enter(
        self, key: Key, node: NodeId | None, addresses: tuple[str, ...], *, is_wanted: bool = False, source: str = ""
    ) -> Candidate | None:
        """The entry for ``key``, made or brought up to date; ``None`` when the table has no room for it."""
        candidate = self._candidates.get(key)
        fresh: list[str] = []
        if candidate is None:
            candidate = Candidate(node)
            candidate.add(addresses)
            candidate.is_wanted, candidate.is_lasting = is_wanted, source in _LASTING
            out = self._candidates.add(candidate)
            if out is not None:
                self.rest(out)
                self._rounds.stop(out.key)
            if out is candidate:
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
        """Somebody may be at these addresses: dialled now if that is news, soon if it was spoken just now."""
        known = self._candidates.get(key)
        had = set(known.addresses) if known is not None else set()
        candidate = self.enter(key, node, addresses, source=source)
        if candidate is None or self._rounds.get(key) is not None or self._is_linked(candidate.resolved):
            return
        now = self._env.mono()
        if known is None or (not had.issuperset(addresses) and candidate.rests_until_ns <= now):
            if (self._rounds.is_crowded or self._crowd_until > now) and candidate.is_mere_hint:
                self._crowd_until = now + CROWD_NS
                for each in (candidate, *self._rounds.thin(self._config.crowd_dials)):
                    each.was_put_off, each.ended_ns = True, now  # no live hint wakes it sooner
                    self.start_at(each, now + CROWD_NS, sooner=True)
            else:
                self.start(candidate)
        elif source in LIVE and candidate.rests_until_ns <= now:
            # It was heard just now, so its back-off is out of date; but a hint a packet must not mean a dial a packet.
            self.start_at(candidate, candidate.ended_ns + round(self._config.hint_gap_s * SECOND), sooner=True)

    # -- when --------------------------------------------------------------------------------------------------------

    def rest(self, candidate: Candidate) -> None:
        """No round is planned for it."""
        if candidate.timer is not None:
            candidate.timer.cancel()
        candidate.timer = candidate.next_ns = None

    def start_at(self, candidate: Candidate, when_ns: int, *, sooner: bool = False) -> None:
        """Plan its next round; ``sooner``: unless an earlier one is planned."""
        if self._is_closed or (sooner and candidate.next_ns is not None and candidate.next_ns <= when_ns):
            return
        self.rest(candidate)
        candidate.next_ns = max(when_ns, self._env.mono())
        candidate.timer = self._env.call_at(candidate.next_ns, UpkeepCall(self.start, candidate))

    def start(self, candidate: Candidate) -> None:
        """Begin a round over its addresses, unless it is linked or one is under way."""
        self.rest(candidate)
        if self._is_linked(candidate.node or candidate.resolved):
            candidate.insist = False
            return
        if self._is_moot(candidate):
            if candidate.node is None:  # another node may come to live at this address
                self.start_at(candidate, self._env.mono() + SERVED_NS)
            return
        key = candidate.key
        if not self._is_closed and self._rounds.get(key) is None and self._candidates.get(key) is candidate:
            addresses = [] if self._is_denied(candidate.node) else candidate.order(self._env.mono())
            self._rounds.start(candidate, addresses)

    def backoff_ns(self, failures: int) -> int:
        """How long to wait after so many rounds in vain: full jitter, never nothing."""
        pause_s = pause_after(failures, self._config.backoff_min_s, self._config.backoff_max_s, self._rng, FULL_JITTER)
        return 10 * MILLISECOND + round(pause_s * SECOND)

    def pause_ns(self, candidate: Candidate) -> int:
        """Before the next link to a peer whose links end as soon as they are up."""
        return min(self.backoff_ns(candidate.short_lives), round(self._config.short_lives_pause_s * SECOND))

    def close(self) -> None:
        """Nothing is planned any more."""
        self._is_closed = True
        for candidate in self._candidates:
            self.rest(candidate)
