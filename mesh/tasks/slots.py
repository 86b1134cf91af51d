"""Limits how many tasks an agent runs at once on this node, together with its calls."""

from __future__ import annotations

from collections.abc import Callable

from mesh.agents.runner import Runner

AT_ONCE = 64  # where the agent has no limit of its own (a guess: such tasks mostly wait for other programs)


class Slots:
    """The slots of one function of one agent. Tasks that were suspended continue before new ones begin.

    ``on_free`` is called when there may be a slot for a new task.
    """

    def __init__(self, runner: Runner, name: str, limit: int | None, on_free: Callable[[], object]) -> None:
        self._runner, self._name, self._limit, self._on_free = runner, name, limit, on_free
        self._waiting: dict[Callable[[], object], None] = {}

    @property
    def free(self) -> int:
        """How many new tasks may begin now."""
        return 0 if self._waiting else self._runner.free_slots(self._name, self._limit, AT_ONCE)

    @property
    def waiting(self) -> int:
        """How many suspended tasks wait to continue."""
        return len(self._waiting)

    def take(self) -> None:
        """Take a slot, also beyond the limit."""
        self._runner.occupy(self._name)

    def give(self) -> None:
        """Give one back."""
        self._runner.release(self._name)

    def request(self, granted: Callable[[], object]) -> None:
        """Call ``granted`` when a slot was taken for it, perhaps at once."""
        self._waiting[granted] = None
        self.offer()

    def withdraw(self, granted: Callable[[], object]) -> None:
        """Undo ``request``."""
        self._waiting.pop(granted, None)

    def offer(self) -> None:
        """Slots may have become free."""
        while self._waiting and self._runner.free_slots(self._name, self._limit, AT_ONCE) > 0:
            granted = next(iter(self._waiting))
            del self._waiting[granted]
            self.take()
            granted()
        if not self._waiting:
            self._on_free()
