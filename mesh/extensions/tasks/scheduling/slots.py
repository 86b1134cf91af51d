"""Limits how many tasks an agent runs at once on this node, together with its calls."""

import asyncio
from collections.abc import Callable
from math import inf

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.extensions.agents.runner import Runner

AT_ONCE = 64  # where the agent has no limit of its own (a guess: such tasks mostly wait for other programs)
STUCK_S = 30.0  # a warning is logged when no waiting task gets a slot in this time
WARN_AGAIN_S = 3600.0  # it is repeated rarely, since long steps look the same as a deadlock
PAUSE_MARGIN_S = 0.05  # so the task that has met a rate limit is in the queue when the pause ends

log = escaping_logger("gossamer.tasks")


class Slots:
    """The slots of one function of one agent. Tasks that were suspended continue before new ones begin.

    ``on_free`` is called when there may be a slot for a new task or a takeover.
    """

    def __init__(self, runner: Runner, name: str, limit: int | None, on_free: Callable[[], object]) -> None:
        self._runner = runner
        self._name = name
        self._limit = limit
        self._on_free = on_free
        self._waiting: dict[Callable[[], object], None] = {}  # the callbacks of ``request``, oldest first
        # Two ordered subsets of those callbacks.
        self._limited: dict[Callable[[], object], None] = {}
        self._exempt: dict[Callable[[], object], None] = {}
        self._timer: asyncio.TimerHandle | None = None  # runs while tasks wait, and restarts when one gets a slot
        self._warned_at = -inf

    @property
    def free(self) -> int:
        """How many new tasks may begin now."""
        # A steady stream of new tasks must not starve those that wait to continue.
        if self._waiting or self._is_paused:
            return 0
        return self._runner.free_slots(self._name, self._limit, AT_ONCE)

    @property
    def free_in_pause(self) -> int:
        """How many tasks may be taken over during a rate limit, or 0 if there is none. Their locks need an owner."""
        return self._runner.free_slots(self._name, self._limit, AT_ONCE) if self._is_paused else 0

    @property
    def pause_left_s(self) -> float:
        return self._runner.rate_limits.left_s(self._name)

    @property
    def waiting(self) -> int:
        """How many suspended tasks wait to continue."""
        return len(self._waiting)

    @property
    def _is_paused(self) -> bool:
        return self.pause_left_s > 0

    def pause(self, seconds: float) -> None:
        """Let no task begin, or continue after a wait, for ``seconds``."""
        self._runner.rate_limits.pause(self._name, seconds + PAUSE_MARGIN_S)

    def take(self) -> None:
        """Take a slot, also beyond the limit."""
        self._runner.occupy(self._name)

    def give(self) -> None:
        self._runner.release(self._name)

    def request(self, granted: Callable[[], object], *, has_met_limit: bool = False, is_exempt: bool = False) -> None:
        """Call ``granted`` when a slot was taken for it, perhaps at once.

        A task that ``has_met_limit`` goes first, since it is spending its tries. No pause holds one that ``is_exempt``.
        """
        self._waiting[granted] = None
        if has_met_limit:
            self._limited[granted] = None
        if is_exempt:
            self._exempt[granted] = None
        self.offer()

    def withdraw(self, granted: Callable[[], object]) -> None:
        self._waiting.pop(granted, None)
        self._limited.pop(granted, None)
        self._exempt.pop(granted, None)
        if not self._waiting:
            self._stop_timer()

    def offer(self) -> None:
        """Give the free slots to waiting tasks, and call ``on_free`` if none of them can use a further one."""
        while self._waiting and self._runner.free_slots(self._name, self._limit, AT_ONCE) > 0:
            queue = self._exempt if self._is_paused else self._limited or self._waiting
            if not queue:
                break
            granted = next(iter(queue))
            self.withdraw(granted)
            self._stop_timer()
            self.take()
            granted()
        if not self._waiting or self._is_paused:
            self._on_free()
        if self._waiting and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(STUCK_S, self._on_stuck)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_stuck(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(STUCK_S, self._on_stuck)
        if self._runner.is_available and not self._is_paused and loop.time() >= self._warned_at + WARN_AGAIN_S:
            self._warned_at = loop.time()
            log.warning(
                "tasks %r (%d) are ready to continue, and the agent %r has had no slot for them for %g s. If one holds "
                "a lock or semaphore that the running tasks wait for, this is a deadlock: release it before a sleep, a "
                "question, or a wait for a task or quota, or use `quota.hold(wait=…)` in its place",
                self._name,
                len(self._waiting),
                self._runner.agent.name,
                STUCK_S,
            )
