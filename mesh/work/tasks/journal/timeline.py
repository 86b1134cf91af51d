"""The timeline of a task: what it did, when, where and for how long, computed from entries of its journal."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict, dataclass, replace
from typing import Any, Literal, TypeAlias

from mesh.work.tasks.journal.entries import (
    NAMED,
    TIMER,
    Answered,
    AnswerSeen,
    AnyEntry,
    Asked,
    AttemptFailed,
    Cancelled,
    ChildEnded,
    ChildStarted,
    Cleared,
    Ended,
    OnceStarted,
    Released,
    Requested,
    Resolved,
    Started,
    StepCompleted,
    StepFailed,
    Submitted,
    TimedOut,
    TimerFired,
    TimerStarted,
    TryFailed,
)

ENTRIES_MAX = 2000  # that a status holds for its timeline; beyond it the older half is dropped

TIMED = frozenset({
    Answered, AnswerSeen, Asked, AttemptFailed, Cancelled, ChildEnded, ChildStarted, Cleared, Ended, OnceStarted,
    Released, Requested, Resolved, Started, StepCompleted, StepFailed, TimedOut, TimerFired, TimerStarted, TryFailed,
})  # fmt: skip

CAUSES = {
    "closed": "its node ended",
    "timeout": "its node did not answer",
    "left": "its node left",
    "lost": "its node was restarted",
    "retry": "it was sent again",
}

Kind: TypeAlias = Literal[
    "submitted", "omitted", "started", "released", "step", "once", "try", "question", "sleep", "child", "attempt",
    "command", "ended",
]  # fmt: skip


@dataclass(frozen=True, slots=True)
class TimelineEntry:
    """One line of ``TaskStatus.timeline``.

    - ``kind``: "try" is a try of a step that failed and was repeated, and "attempt" a failed attempt of the task.
      "started" and "released" mean that a node began or gave up the task. "omitted" stands for older lines.
      "command" is a pause, resume, cancel, retry or resolve. It has no time.
    - ``name``: of the step, question, sleep, child or command.
      For "attempt" and "ended", the step whose error caused it.
    - ``at_ms``: when it began, in milliseconds since 1970 by the clock of its node. None if that was not recorded.
    - ``duration_ms``: None while it is open, if it has no duration, or if that was not recorded.
    - ``outcome``: "open", "completed", "failed", "canceled", "rejected", "timeout", or "".
    - ``node``: the id of the node that owned the task, or "".
    - ``text``: the error or the reason; for "submitted" and an answered question, who did it. For "command", a
      sentence with who gave it.
    - ``task``: the id of a child.
    """

    kind: Kind
    name: str = ""
    at_ms: int | None = None
    duration_ms: int | None = None
    outcome: str = ""
    node: str = ""
    text: str = ""
    traceback: str = ""
    task: str = ""

    def as_dict(self) -> dict[str, Any]:
        """Return the fields as a dict of plain values, suitable for JSON."""
        return asdict(self)


def command_text(command: Requested | Resolved) -> str:
    """What a command did, and who gave it."""
    by = f" by {command.by}" if command.by else ""
    if isinstance(command, Resolved):
        return f"{command.name!r} was resolved{by}: {'it runs again' if command.run_again else 'it had its effect'}"
    return (CAUSES["retry"] if command.do == "retry" else "requested") + by


def timeline(task: Submitted, entries: Iterable[AnyEntry], omitted: int, node: str) -> list[TimelineEntry]:
    """``omitted`` entries came before ``entries``, and ``node`` owned the task after them."""
    lines = _Lines(node)
    lines.add("submitted", task.name, task.at_ms, text=task.by, node="")
    if omitted:
        lines.add("omitted", text=f"{omitted} earlier entries of the journal", node="")
    for each in entries:
        lines.apply(each)
    return lines.found


class _Lines:
    """A step is added when it ends. All else is added when it begins, and is completed in its place."""

    def __init__(self, node: str) -> None:
        self.found: list[TimelineEntry] = []
        self._node, self._attempt_ms = node, 0
        self._open: dict[str, int] = {}  # by operation
        self._answered: dict[str, int] = {}
        self._commands: set[str] = set()  # their ids, since one may be written twice
        self._has_ended = False  # then only a retry starts it, whatever became of its owner

    def add(self, kind: Kind, name: str = "", at_ms: int = 0, duration_ms: int | None = None, **fields: Any) -> None:
        fields.setdefault("node", self._node)
        self.found.append(TimelineEntry(kind, name, at_ms or None, duration_ms if at_ms else None, **fields))

    def _begin(self, operation: str, kind: Kind, name: str, at_ms: int, **fields: Any) -> None:
        if operation not in self._open:  # each owner writes what it waits for again
            self._open[operation] = len(self.found)
            self.add(kind, name, at_ms, outcome="open", **fields)

    def _end(self, operation: str, outcome: str, at_ms: int, **fields: Any) -> bool:
        if (at := self._open.pop(operation, None)) is not None:
            self._set(at, at_ms, outcome=outcome, **fields)
        return at is not None

    def _set(self, at: int, ended_ms: int, **fields: Any) -> None:
        line = self.found[at]
        if ended_ms and line.at_ms:
            fields["duration_ms"] = max(0, ended_ms - line.at_ms)
        self.found[at] = replace(line, **fields)

    def apply(self, entry: AnyEntry) -> None:
        match entry:
            case Started():
                self._node, self._attempt_ms = entry.node, entry.at_ms
                cause, self._has_ended = "retry" if self._has_ended else entry.cause, False
                self.add("started", "", entry.at_ms, text=CAUSES.get(cause, cause))
            case Requested() | Resolved() if not entry.id or entry.id not in self._commands:
                self._commands.add(entry.id)
                command = entry.do if isinstance(entry, Requested) else "resolve"
                self.add("command", command, text=command_text(entry), node="")
            case Released():
                self.add("released", "", entry.at_ms, text=entry.reason)
            case OnceStarted():
                self._begin(entry.name, "once", entry.name, entry.at_ms)
            case Cleared(what="start"):
                self._end(entry.operation, "canceled", 0, text="it did not run")
            case StepCompleted():
                self._step(entry, "completed")
            case StepFailed():
                self._step(entry, "failed", text=entry.failure.text, traceback=entry.traceback)
            case TryFailed():
                failure = {"outcome": "failed", "text": entry.error, "traceback": entry.traceback}
                self.add("try", entry.name, entry.at_ms, entry.duration_ms, **failure)
            case Asked():
                self._begin(entry.name, "question", entry.name, entry.at_ms)
            case Answered() if entry.name in self._open:
                self._answered[entry.name] = self._open[entry.name]
                self._end(entry.name, "completed", 0, text=entry.by)
            case AnswerSeen() if entry.name in self._answered:
                self._set(self._answered.pop(entry.name), entry.at_ms)
            case TimedOut():
                self._end(entry.name, "timeout", entry.at_ms)
            case TimerStarted():
                name = entry.name.removeprefix(NAMED) if entry.name.startswith(NAMED) else ""
                self._begin(TIMER + entry.name, "sleep", name, entry.duration_ms and entry.until_ms - entry.duration_ms)
            case TimerFired():
                self._end(TIMER + entry.name, "completed", entry.at_ms)
            case Cancelled(operation=name):
                if not self._end(name, "canceled", entry.at_ms) and name[:1] != TIMER:
                    self.add("step", name, entry.at_ms, outcome="canceled")
            case ChildStarted():
                self._begin(TIMER + entry.id, "child", entry.name, entry.at_ms, task=entry.id)
            case ChildEnded():
                outcome = "failed" if entry.state == "unknown" else entry.state
                self._end(TIMER + entry.id, outcome, entry.at_ms, text=entry.error)
            case AttemptFailed():
                failure = {"outcome": "failed", "text": entry.error, "traceback": entry.traceback}
                self.add("attempt", entry.step, self._attempt_ms, max(0, entry.at_ms - self._attempt_ms), **failure)
                self._attempt_ms = entry.next_ms
            case Ended():
                self._has_ended = True
                for operation in [*self._open]:
                    self._end(operation, "", 0, text="it was open when the task ended")
                end = {"outcome": entry.state, "text": entry.error, "traceback": entry.traceback}
                self.add("ended", entry.step, entry.at_ms, None, **end)

    def _step(self, entry: StepCompleted | StepFailed, outcome: str, **fields: Any) -> None:
        if not self._end(entry.name, outcome, entry.at_ms and entry.at_ms + entry.duration_ms, **fields):
            self.add("step", entry.name, entry.at_ms, entry.duration_ms, outcome=outcome, **fields)
