"""Time limits for opening a connection, which grow while either end is too busy to keep them.

With a fixed limit, overloaded machines repeat their handshakes for minutes, and each repeat adds to their load.
"""

from collections.abc import Callable

from gossamer.transport.base import SECOND, Env, Timer

STEPS = 32  # of a ``Countdown``: about twice the turns of the event loop that opening a connection takes
FACTOR_MAX = 4  # an attempt occupies a slot for all of its time, also if its peer hangs for good
PEERS_MAX = 1024  # beyond it, the peer whose last timeout is oldest gets the normal limit again


class Countdown:
    """A timer that runs slower while the event loop is late, since the awaited answer may then be unread.

    It passes in ``STEPS`` equal steps, each of which begins when the one before has fired. So it ends after
    ``seconds`` on an idle loop, and takes at least that many turns of a busy one.
    """

    __slots__ = ("_call_later", "_on_end", "_step_s", "_steps_left", "_timer")

    def __init__(
        self, call_later: Callable[[float, Callable[[], None]], Timer], seconds: float, on_end: Callable[[], None]
    ) -> None:
        self._call_later = call_later
        self._on_end: Callable[[], None] | None = on_end
        self._step_s = seconds / STEPS
        self._steps_left = STEPS
        self._timer = call_later(self._step_s, self._step)

    @classmethod
    def in_env(cls, env: Env, duration_ns: int, on_end: Callable[[], None]) -> Countdown:
        def call_later(seconds: float, callback: Callable[[], None]) -> Timer:
            return env.call_at(env.mono() + round(seconds * SECOND), callback)

        return cls(call_later, duration_ns / SECOND, on_end)

    def cancel(self) -> None:
        self._timer.cancel()
        self._on_end = None  # its object usually keeps this one, and the two would form a reference cycle

    def _step(self) -> None:
        self._steps_left -= 1
        if self._steps_left:
            self._timer = self._call_later(self._step_s, self._step)
        elif on_end := self._on_end:
            self.cancel()
            on_end()


class GrowingTimeouts:
    """The factor by which a time limit is multiplied for each address or host."""

    def __init__(self) -> None:
        self._factors: dict[str, int] = {}

    def factor(self, peer: str) -> int:
        return self._factors.get(peer, 1)

    def double(self, peer: str) -> None:
        """Call this after a timeout."""
        self._factors[peer] = min(2 * self._factors.pop(peer, 1), FACTOR_MAX)
        if len(self._factors) > PEERS_MAX:
            del self._factors[next(iter(self._factors))]

    def reset(self, peer: str) -> None:
        self._factors.pop(peer, None)
