"""The schedules of releases up to 0.8, which belonged to a task's name, and keyed all runs by their time in UTC.

A run is repeated if two nodes submit it under different keys. So all nodes use the old keys up to one time, the switch,
which they read from the same register. The first node that finds it unset sets it, a little ahead of time.
"""

from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.agents.cron import when
from gossamer.mesh.extensions.tasks.scheduling.schedule_state import STORED_LIMIT, Registers, Run

NOTICE_MS = 10_000  # for the switch to reach the nodes that can submit a run; one that was cut off catches up first
NEVER = STORED_LIMIT - 1


class SharedSchedule:
    """The registers that all agents with a task of one name have shared. Each agent's schedule continues from them."""

    def __init__(self, context: Context, namespace: str, name: str) -> None:
        self.registers = Registers(context, f"{namespace}/{name}", last_key=f"{namespace}/{name}")

    @property
    def _exists(self) -> bool:
        return any(self.registers.get(field) for field in ("last", "first"))

    @property
    def _switch_ms(self) -> int:
        return self.registers.get("switch") or (NEVER if self._exists else 0)

    def update_switch(self, now_ms: int) -> None:
        """Set the time of the switch, if the old keys are still in use without one."""
        if self._switch_ms == NEVER:
            self.registers.set("switch", max(now_ms, self.registers.get("last") or 0) + NOTICE_MS)

    def key_of(self, due_ms: int) -> str | None:
        """Return the old key of the run that is due then, or None if it comes after the switch."""
        return when(due_ms) if due_ms <= self._switch_ms else None

    def last_ms(self) -> int:
        """Return the time up to which runs were submitted under old keys, or 0."""
        return min(self.registers.get("last") or 0, self._switch_ms)

    def last_run(self) -> Run | None:
        """Return the last run with an old key."""
        due_ms = self.registers.get("run")
        if due_ms is None and self.registers.get("switch") in (None, NEVER):
            due_ms = self.registers.get("last")  # format 2 has only this
        return Run(due_ms, when(due_ms)) if due_ms and self.key_of(due_ms) else None

    def set_last(self, at_ms: int) -> None:
        """Record progress, also after the switch: an agent without a last time of its own begins with this one."""
        if self._exists:
            self.registers.set("last", at_ms)


def shared_runs(context: Context, keys: list[str]) -> dict[tuple[str, str], Run]:
    """Return the last runs with old keys, by namespace and name. ``keys`` are those of the space."""
    names = [parts[:2] for key in keys if (parts := key.split("/"))[2:] == ["run"]]
    runs = {(namespace, name): SharedSchedule(context, namespace, name).last_run() for namespace, name in names}
    return {task: run for task, run in runs.items() if run is not None}
