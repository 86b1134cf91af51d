"""What a wait has to know of the task that makes it: how to give up its slot, and when its step ends."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from typing import Any, NamedTuple, Protocol, TypeVar

T = TypeVar("T")


class SlotHolder(Protocol):
    async def without_slot(self, work: Coroutine[Any, Any, T]) -> T:
        """Wait for ``work``, and then for a slot."""

    async def acquire_lock(self, lock: Any) -> Any:
        """Acquire a lock whose lease belongs to the task."""


HOLDER: ContextVar[Callable[[], SlotHolder | None] | None] = ContextVar("gossamer.slot", default=None)
"""A weak reference to the attempt whose function is running."""


class CurrentTry(NamedTuple):
    """One try of a step."""

    deadline: float  # the loop time at which it times out, or ``inf``
    is_retry: bool


CURRENT_TRY: ContextVar[CurrentTry | None] = ContextVar("gossamer.current_try", default=None)
"""It is None outside of steps."""


def current_holder() -> SlotHolder | None:
    """The attempt whose function is running, if there is one."""
    reference = HOLDER.get()
    return None if reference is None else reference()


def without_slot(work: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
    """``work``. If the function of a task awaits it, the task holds no slot for it meanwhile."""
    holder = current_holder()
    return work if holder is None else holder.without_slot(work)
