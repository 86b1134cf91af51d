"""``StepOptions``: how often a step is tried, and for how long."""

from collections.abc import Awaitable, Callable, Coroutine, Iterable
from dataclasses import dataclass
from datetime import timedelta
from math import inf
from random import Random
from typing import Any, overload

from gossamer.mesh.base import error_texts
from gossamer.mesh.base.durations import positive_seconds, seconds, to_seconds
from gossamer.mesh.base.retry_hints import is_fatal
from gossamer.mesh.extensions.tasks.execution.replay import FATAL, RETRY_MAX_S, RETRY_S, requested_pause_s
from gossamer.transport.backoff import pause_after

UNDO_RETRY_S = 7 * 86_400.0  # an undo often meets the outage that has failed its task
PAUSE_MIN_S = 0.1  # where no count limits the tries, each of which adds to the journal
EXACT_PAUSES = 4  # so a short outage is retried on a predictable schedule
JITTER = 0.5  # of later pauses; it spreads each one over the whole range down to the one before


@dataclass(frozen=True, slots=True)
class Policy:
    """The checked options of a step. Without ``retries`` and ``retry_for_s``, the task's retries apply."""

    retries: int | None = None
    timeout_s: float | None = None
    backoff_s: float = RETRY_S
    fatal: tuple[type[BaseException], ...] = FATAL
    has_process: bool = False
    retry_for_s: float | None = None

    @property
    def has_own_tries(self) -> bool:
        return self.retries is not None or self.retry_for_s is not None

    def pause_s(
        self, error: BaseException, failed: int, task_retries: int, elapsed_s: float, rng: Random
    ) -> float | None:
        """Return the pause after ``error``, or None if no try follows.

        ``failed`` tries have failed before it, and the period began ``elapsed_s`` ago.
        """
        default_retries = task_retries if self.retry_for_s is None else inf
        retries = default_retries if self.retries is None else self.retries
        left_s = inf if self.retry_for_s is None else round(self.retry_for_s - elapsed_s, 3)
        if failed >= retries or left_s <= 0:
            return None
        # A ``TaskGroup`` in the step wraps a fatal error in a group.
        if is_fatal(error) or any(isinstance(part, self.fatal) for part in (error, *error_texts.leaves(error))):
            return None
        pause_s = requested_pause_s(error)
        if pause_s is None:
            # Where a count limits the tries, shorter pauses would make the step give up sooner.
            jitter = JITTER if retries == inf and failed >= EXACT_PAUSES else 0.0
            limit_s = max(RETRY_MAX_S, self.backoff_s)
            doubled_s = pause_after(failed + 1, self.backoff_s, limit_s, rng, jitter)
            pause_s = min(max(doubled_s, self.backoff_s), left_s)
        return max(pause_s, PAUSE_MIN_S) if retries == inf else pause_s


def policy_of(
    retries: int | None,
    timeout: float | timedelta | None,
    backoff: float | timedelta,
    fatal: type[BaseException] | Iterable[type[BaseException]],
    process: bool = False,
    retry_for: float | timedelta | None = None,
) -> Policy:
    """Check the arguments of ``ctx.options``. Raises ``ValueError`` and ``TypeError``."""
    if retries is not None and (type(retries) is not int or retries < 0):
        raise ValueError(f"retries must be a non-negative integer or None, got {retries!r:.80}")
    classes = tuple(fatal) if isinstance(fatal, Iterable) else (fatal,)
    if not all(isinstance(kind, type) and issubclass(kind, BaseException) for kind in classes):
        raise TypeError(f"fatal must contain exception classes, as in `fatal=(KeyError,)`; got {fatal!r:.80}")
    timeout_s = None if timeout is None else positive_seconds("timeout", timeout)
    backoff_s = seconds("backoff", backoff)
    if to_seconds(backoff) < 0:
        raise ValueError(f"backoff must be a non-negative number of seconds, got {backoff!r}")
    retry_for_s = None if retry_for is None else positive_seconds("retry_for", retry_for)
    return Policy(retries, timeout_s, backoff_s, (*FATAL, *classes), bool(process), retry_for_s)


class Steps:
    """Runs steps with one policy."""

    _step: Callable[..., Coroutine[Any, Any, Any]]
    _policy = Policy()

    @overload
    def step[**P, T](
        self, name: str, function: Callable[P, Awaitable[T]], /, *arguments: P.args, **named: P.kwargs
    ) -> Coroutine[Any, Any, T]: ...

    @overload
    def step[**P, T](
        self, name: str, function: Callable[P, T], /, *arguments: P.args, **named: P.kwargs
    ) -> Coroutine[Any, Any, T]: ...

    def step(self, name: str, function: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        """Call ``function(*arguments, **named)``, record its result and return it. A finished step does not run again.

        A step that raises is tried again as often as the task's ``retries``, unless it or a capability that it
        calls raises ``Fatal``; see ``options``. Then its error is recorded. A step that is interrupted runs again. A
        plain function runs in a thread.

        The result has the type of the function's return annotation, or consists of plain values if there is none,
        or if it does not fit. Raises ``UnfitValue`` if the result cannot be recorded.
        """
        return self._step(name, function, arguments, named, self._policy, is_once=False)

    @overload
    def once[**P, T](
        self, name: str, function: Callable[P, Awaitable[T]], /, *arguments: P.args, **named: P.kwargs
    ) -> Coroutine[Any, Any, T]: ...

    @overload
    def once[**P, T](
        self, name: str, function: Callable[P, T], /, *arguments: P.args, **named: P.kwargs
    ) -> Coroutine[Any, Any, T]: ...

    def once(self, name: str, function: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        """Like ``step``, but the function runs at most once and is never retried.

        It starts only after a majority of the task's keepers has recorded the start. If it was interrupted, this call
        raises ``Uncertain`` from then on. Of the options, only ``process`` and ``timeout`` apply to it.

        The function runs to its end: a cancel waits for it, and a timeout around this call ends only the wait. Directly
        after ``ctx.undo``, a cancel withdraws a ``node.call`` that no agent has accepted yet. In an undo,
        such a call waits for an agent.
        """
        return self._step(name, function, arguments, named, self._policy, is_once=True)


class StepOptions(Steps):
    """What ``ctx.options(…)`` returns. It can be used for any number of steps."""

    def __init__(self, run: Callable[..., Coroutine[Any, Any, Any]], policy: Policy) -> None:
        self._step = run
        self._policy = policy
