"""Suspicion timeouts: how long a suspected member has to prove that it is alive before it is down (Lifeguard).

Source: Dadgar, Phillips, Currey 2017, arXiv:1707.00788. Beyond the paper: time in which this node itself did not run
does not count, since a refutation may have been waiting in its own queue meanwhile.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass

from gossamer.mesh.protocol.effects import CancelTimer, SetTimer
from gossamer.transport.base import MILLISECOND
from gossamer.transport.identity import NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class SuspicionConfig:
    """Settings of how long a suspected member has to prove that it is alive (Lifeguard)."""

    # Milliseconds until a suspect is declared down, if the suspicion is fully confirmed or no member could confirm it.
    # A process on a CPU with fourfold overload still answers within 1 s.
    min_ms: int = 1400
    # Milliseconds until a suspect is declared down, if no member confirms the suspicion. With the default, a silent
    # member is down after 2.7 s, within the guaranteed 3 s.
    max_ms: int = 2000
    # Confirmations by other members that shorten the timeout to `min_ms`; fewer if the mesh has fewer members. The
    # default is memberlist's.
    confirmations: int = 3
    # Multiplies the timeout on a node that only heard of the suspicion. So the accuser decides, unless it fails too.
    hearsay_factor: int = 2
    # The least time, in milliseconds, that a suspect has left after this node was paused. Its answer may already be in
    # this node's queue.
    grace_ms: int = 400

    def __post_init__(self) -> None:
        if not 0 < self.min_ms <= self.max_ms or self.confirmations < 0 or self.hearsay_factor < 1:
            raise ValueError(f"must have 0 < min_ms <= max_ms, confirmations >= 0, hearsay_factor >= 1, got {self}")


class _Suspicion:
    __slots__ = ("deadline", "since", "timeout")

    def __init__(self, since: int) -> None:
        self.since = since  # when it began, moved forward by the time in which this node was paused
        self.timeout = 0
        self.deadline = 0  # when its timer should fire


class Suspicions:
    """The suspected members, each with one timer. The size of the member table bounds their number."""

    __slots__ = ("_config", "_suspicions")

    def __init__(self, config: SuspicionConfig) -> None:
        self._config = config
        self._suspicions: dict[NodeId, _Suspicion] = {}

    def __contains__(self, member: NodeId) -> bool:
        return member in self._suspicions

    def __iter__(self) -> Iterator[NodeId]:
        return iter(self._suspicions)

    def doubt(
        self, member: NodeId, now: int, *, accusers: int, others: int, is_own: bool, health: int
    ) -> SetTimer:  # fmt: skip
        """Begin a suspicion, or update its deadline for a new number of ``accusers``.

        ``others`` is the number of members that could confirm it. ``is_own`` is whether this node is an accuser.
        ``health`` is Lifeguard's local health score, which multiplies the timeout.
        """
        config = self._config
        suspicion = self._suspicions.setdefault(member, _Suspicion(now))
        suspicion.timeout = (1 + health) * suspicion_timeout_ns(
            accusers - 1,
            wanted=min(config.confirmations, others),
            min_ns=config.min_ms * MILLISECOND,
            max_ns=config.max_ms * MILLISECOND,
        )
        if not is_own:
            suspicion.timeout *= config.hearsay_factor
        return self._set(member, suspicion, suspicion.since + suspicion.timeout, now)

    def _set(self, member: NodeId, suspicion: _Suspicion, deadline: int, now: int) -> SetTimer:
        suspicion.deadline = max(deadline, now)
        return SetTimer(("swim", "suspect", member), suspicion.deadline - now)

    def slept(self, by_ns: int, now: int) -> list[SetTimer]:
        """Extend every deadline by ``by_ns``, for which this node did not run."""
        return [self._extend(member, suspicion, by_ns, now) for member, suspicion in self._suspicions.items()]

    def _extend(self, member: NodeId, suspicion: _Suspicion, by_ns: int, now: int) -> SetTimer:
        suspicion.since = min(now, suspicion.since + by_ns)
        grace = now + self._config.grace_ms * MILLISECOND
        return self._set(member, suspicion, max(suspicion.since + suspicion.timeout, grace), now)

    def due(self, member: NodeId, now: int, late_ns: int) -> int | SetTimer | None:
        """Handle the timer of a suspicion. If it has expired, end it and return when it began.

        Return None for a stale timer. Return a new timer if this one fired more than ``late_ns`` late, since the
        refutation may be waiting in this node's queue.
        """
        suspicion = self._suspicions.get(member)
        if suspicion is None or now < suspicion.deadline:
            return None
        if now - suspicion.deadline > late_ns:
            return self._extend(member, suspicion, now - suspicion.deadline, now)
        del self._suspicions[member]
        return suspicion.since

    def end(self, member: NodeId) -> list[CancelTimer]:
        """End the suspicion of a member that has turned out to be alive, down or left."""
        return [CancelTimer(("swim", "suspect", member))] if self._suspicions.pop(member, None) else []


def suspicion_timeout_ns(confirmations: int, *, wanted: int, min_ns: int, max_ns: int) -> int:
    """How long a suspect may still refute, given how many peers confirmed the suspicion.

    Falls from ``max_ns`` (none) to ``min_ns`` (``wanted`` or more) along a log curve, so the first confirmations
    weigh most. It is ``min_ns`` if ``wanted`` < 1, since no peer could confirm. Raises ``ValueError`` unless
    ``0 < min_ns <= max_ns``.
    """
    if not 0 < min_ns <= max_ns:
        raise ValueError(f"min_ns must be positive and at most max_ns, got {min_ns}, {max_ns}")
    if wanted < 1 or confirmations >= wanted:
        return min_ns
    share = math.log(1 + max(0, confirmations)) / math.log(1 + wanted)
    return max_ns - int((max_ns - min_ns) * share)
