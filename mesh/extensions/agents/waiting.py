"""Context variables that let code waiting inside a task release the task's concurrency slot, and see its deadline."""

from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from contextvars import ContextVar
from dataclasses import dataclass
from math import inf
from typing import Any, Protocol

from gossamer.mesh.base.blocks import Block


class QuotaHold(Protocol):
    """What a task needs of ``quotas.hold.Hold``."""

    key: str
    use: Callable[[], AbstractAsyncContextManager[None]]
    spawn: Callable[[Coroutine[Any, Any, None], str], object]


class SlotHolder(Protocol):
    async def without_slot[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Wait for ``work``, and then for a slot."""

    async def acquire_lock(self, lock: Any) -> Any:
        """Acquire a lock whose lease belongs to the task."""

    def hold_quota(self, hold: QuotaHold, block: Block) -> AbstractAsyncContextManager[None]:
        """Return the context manager for a block of ``quota.hold``."""

    def record_quota_call(self, call: str) -> AbstractContextManager[bool]:
        """Return the context manager for a call such as ``quota.take``. It yields False in a replay of that call."""


HOLDER: ContextVar[Callable[[], SlotHolder | None] | None] = ContextVar("gossamer.slot", default=None)
"""A weak reference to the attempt whose function is running."""


@dataclass(slots=True)
class CurrentTry:
    """One try of a step. All times are event loop times.

    A call inside the step waits while all providers are busy, but must leave the step time for its fallback.
    """

    began: float
    timeout_s: float  # or ``inf``
    is_retry: bool
    enclosing: CurrentTry | None  # the try around it, if that one's timeout ends this one too
    on_provider_wait: Callable[[float], None]  # receives the length of each pause before it begins
    # Called before each request and after each pause of a call that has run nowhere. It may raise, to end that call.
    on_all_refused: Callable[[], None] | None = None
    is_refused: bool = False  # such a call is in its pause, or was cancelled there
    renewed: float | None = None  # when the timeout last began again
    has_waited_in_vain: bool = False

    @property
    def deadline(self) -> float:
        """The deadline for provider waits. A renewal does not move it, or calls would use up the new time too."""
        return min(self.began + self.timeout_s, inf if self.enclosing is None else self.enclosing.deadline)

    def renew(self, now: float) -> None:
        """Restart the timeout after a call has waited without success. This works only once, so the try still ends."""
        if not self.has_waited_in_vain:
            self.has_waited_in_vain = True
            self.renewed = now
        if self.enclosing is not None:
            self.enclosing.renew(now)

    def restart(self, now: float) -> None:
        """Restart the timeout for a waiting call that may begin now. Waits end at ``deadline``, which bounds this."""
        self.renewed = now
        if self.enclosing is not None:
            self.enclosing.restart(now)


CURRENT_TRY: ContextVar[CurrentTry | None] = ContextVar("gossamer.current_try", default=None)
"""The try of the running step, or None outside of steps."""

SERVES_STEP: ContextVar[bool] = ContextVar("gossamer.serves_step", default=False)
"""Whether the running capability was called by a step, directly or through other capabilities."""


def current_holder() -> SlotHolder | None:
    """The attempt whose function is running, if there is one."""
    reference = HOLDER.get()
    return None if reference is None else reference()


def without_slot[T](work: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
    """Wrap ``work`` so that a durable task releases its concurrency slot while it awaits the result."""
    holder = current_holder()
    return work if holder is None else holder.without_slot(work)
