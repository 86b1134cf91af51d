"""The timeline of a task: what it did, when, where and for how long, computed from entries of its journal."""

from collections.abc import Iterable
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Literal, TypeAlias

from gossamer.mesh.extensions.tasks.journal.entries import (
    Accepted,
    Answered,
    AnswerSeen,
    Asked,
    AttemptFailed,
    Cancelled,
    ChildEnded,
    ChildStarted,
    Cleared,
    Ended,
    JournalEntry,
    OnceStarted,
    Received,
    Receiving,
    Released,
    Requested,
    Resolved,
    SignalDropped,
    Signaled,
    Started,
    StepCompleted,
    StepFailed,
    Submitted,
    TimedEntry,
    TimedOut,
    TimerFired,
    TimerStarted,
    TryFailed,
    UndoEnded,
)
from gossamer.mesh.extensions.tasks.journal.operation_names import NAMED, TIMER

ENTRIES_MAX = 2000  # a status holds at most this many entries for its timeline, and then drops the older half

NODE_IS_LEAVING = "its node takes no tasks"  # a ``Released.reason``

# The text for each ``Started.cause``.
CAUSES = {
    "closed": "its node ended",
    "timeout": "its node did not answer",
    "left": "its node left",
    "lost": "its node was restarted",
    "retry": "it was sent again",
}

Kind: TypeAlias = Literal[
    "submitted",
    "omitted",
    "started",
    "released",
    "step",
    "once",
    "try",
    "question",
    "signal",
    "sleep",
    "child",
    "undo",
    "attempt",
    "command",
    "ended",
]


@dataclass(frozen=True, slots=True)
class TimelineEntry:
    """One line of ``TaskStatus.timeline``.

    - ``kind``: "try" is a try of a step that failed and was repeated, and "attempt" a failed attempt of the task.
      "started" and "released" mean that a node began or gave up the task. "omitted" stands for older lines.
      "command" is a pause, resume, cancel, retry, resolve or signal. It has no time. "signal" is a wait for one.
    - ``name``: of the step, question, sleep, child or command.
      For "attempt" and "ended", the step whose error caused it.
    - ``at_ms``: when it began, in milliseconds since 1970 by the clock of its node. None if that was not recorded.
    - ``duration_ms``: None while it is open, if it has no duration, or if that was not recorded.
    - ``outcome``: "open", "completed", "failed", "canceled", "rejected", "timeout", or "".
    - ``node``: the id of the node that owned the task, or "".
    - ``text``: the error or the reason; for "submitted" and an answered question, who did it. For "command", a
      sentence with who gave it.
    - ``task``: the id of a child, or of an "undo", which appears when it has ended.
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


def start_text(cause: str, released: Released | None) -> str:
    """Describe why a task got an owner. The cause is "left" after any release, even if that node keeps running."""
    if cause == "left" and released is not None and released.reason != NODE_IS_LEAVING:
        return "it was released"
    return CAUSES.get(cause, cause)


def command_text(command: Accepted | Requested | Resolved) -> str:
    """Describe what a command did, and who gave it."""
    by = f" by {command.by}" if command.by else ""
    if isinstance(command, Accepted):
        return f"the differences of its replay were accepted{by}"
    if isinstance(command, Resolved):
        verdict = "it runs again" if command.run_again else "it had its effect"
        return f"{command.name!r} was resolved{by}: {verdict}"
    if command.do == "retry":
        start = "" if command.from_step is None else f", from the step {command.from_step!r:.200}"
        return CAUSES["retry"] + by + start
    return "requested" + by


@dataclass(slots=True)
class RecentEntries:
    """The last entries of a journal that have a time. A status keeps them for its timeline."""

    entries: list[JournalEntry] = field(default_factory=list)
    omitted: int = 0  # how many older entries were dropped
    omitted_owner: str = ""  # the owner after the last dropped entry

    def add(self, entry: JournalEntry | None) -> None:
        if not isinstance(entry, TimedEntry):
            return
        if len(self.entries) == ENTRIES_MAX:
            half = ENTRIES_MAX // 2
            # Only ``Started`` names a node, and the entries that remain still need their owner.
            for dropped in self.entries[:half]:
                if isinstance(dropped, Started):
                    self.omitted_owner = dropped.node
            self.entries = self.entries[half:]
            self.omitted += half
        self.entries.append(entry)


def timeline(task: Submitted, entries: Iterable[JournalEntry], omitted: int, node: str) -> list[TimelineEntry]:
    """Compute a timeline. ``omitted`` entries came before ``entries``, and ``node`` owned the task after them."""
    builder = _Builder(node)
    builder.add("submitted", task.name, task.at_ms, text=task.by, node="")
    if omitted:
        builder.add("omitted", text=f"{omitted} earlier entries of the journal", node="")
    for entry in entries:
        builder.apply(entry)
    return builder.lines


class _Builder:
    """Turns entries into the lines of a timeline. A time of 0 is unknown.

    A step is added when it ends, since its start has no entry. Other operations are added when they begin, and their
    line is updated when they end.
    """

    def __init__(self, node: str) -> None:
        self.lines: list[TimelineEntry] = []
        self._node = node
        self._attempt_began_ms = 0
        self._open: dict[str, int] = {}  # the index of the line of each open operation
        self._answered: dict[str, int] = {}  # the same for answered questions, until ``AnswerSeen`` gives the time
        self._released: Released | None = None  # until the next start
        self._command_ids: set[str] = set()
        self._has_ended = False

    def add(self, kind: Kind, name: str = "", at_ms: int = 0, duration_ms: int | None = None, **fields: Any) -> None:
        fields.setdefault("node", self._node)
        self.lines.append(TimelineEntry(kind, name, at_ms or None, duration_ms if at_ms else None, **fields))

    def apply(self, entry: JournalEntry) -> None:
        match entry:
            case Started():
                self._on_started(entry)
            case Accepted() | Requested() | Resolved():
                self._on_command(entry)
            case Released():
                self._released = entry
                self.add("released", at_ms=entry.at_ms, text=entry.reason)
            case OnceStarted():
                self._begin(entry.name, "once", entry.name, entry.at_ms)
            case Cleared(what="start"):
                self._end(entry.operation, "canceled", text="it did not run")
            case StepCompleted():
                self._on_step(entry, "completed")
            case StepFailed():
                self._on_step(entry, "failed", text=entry.failure.text, traceback=entry.traceback)
            case TryFailed():
                failure = {"outcome": "failed", "text": entry.error, "traceback": entry.traceback}
                self.add("try", entry.name, entry.at_ms, entry.duration_ms, **failure)
            case Asked():
                self._begin(entry.name, "question", entry.name, entry.at_ms)
            case Answered() if entry.name in self._open:
                self._answered[entry.name] = self._open[entry.name]
                self._end(entry.name, "completed", text=entry.by)
            case AnswerSeen() if entry.name in self._answered:
                self._update(self._answered.pop(entry.name), entry.at_ms)
            case Signaled():
                self.add("command", "signal", text=f"{entry.name!r} was sent by {entry.by}", node="")
            case Receiving():
                self._begin(entry.operation, "signal", entry.name, entry.at_ms)
            case Received():
                self._begin(entry.operation, "signal", entry.name, entry.at_ms)
                self._end(entry.operation, "completed", entry.at_ms)
            case SignalDropped():
                self.add("signal", entry.name, entry.at_ms, outcome="rejected", text=entry.reason)
            case TimedOut():
                self._end(entry.name, "timeout", entry.at_ms)
            case TimerStarted():
                name = entry.name.removeprefix(NAMED) if entry.name.startswith(NAMED) else ""
                began_ms = entry.until_ms - entry.duration_ms if entry.duration_ms else 0
                self._begin(TIMER + entry.name, "sleep", name, began_ms)
            case TimerFired():
                self._end(TIMER + entry.name, "completed", entry.at_ms)
            case Cancelled(operation=operation) if operation in self._open:
                is_once = self.lines[self._open[operation]].kind == "once"
                self._end(operation, "canceled", entry.at_ms, text="it may have had its effect" if is_once else "")
            case Cancelled(operation=operation) if not operation.startswith(TIMER):
                self.add("step", operation, entry.at_ms, outcome="canceled")
            case ChildStarted():
                # The prefix keeps the id of a child apart from the names of steps and questions.
                self._begin(TIMER + entry.id, "child", entry.name, entry.at_ms, task=entry.id)
            case ChildEnded():
                outcome = "failed" if entry.state == "unknown" else entry.state
                self._end(TIMER + entry.id, outcome, entry.at_ms, text=entry.error)
            case UndoEnded():
                duration_ms = max(0, entry.at_ms - entry.began_ms)
                fields = {"outcome": entry.state, "text": entry.error, "task": entry.id, "node": ""}
                self.add("undo", entry.name, entry.began_ms, duration_ms, **fields)
            case AttemptFailed():
                self._on_attempt_failed(entry)
            case Ended():
                self._on_ended(entry)

    def _on_started(self, entry: Started) -> None:
        # Only a retry starts a task after its end, whatever became of the last owner.
        cause = "retry" if self._has_ended else entry.cause
        self._has_ended = False
        self._node = entry.node
        self._attempt_began_ms = entry.at_ms
        self.add("started", at_ms=entry.at_ms, text=start_text(cause, self._released))
        self._released = None

    def _on_command(self, command: Accepted | Requested | Resolved) -> None:
        # A command may be written twice, but it was given only once.
        if command.id and command.id in self._command_ids:
            return
        self._command_ids.add(command.id)
        name = command.do if isinstance(command, Requested) else "resolve"
        self.add("command", name, text=command_text(command), node="")

    def _on_step(self, entry: StepCompleted | StepFailed, outcome: str, **fields: Any) -> None:
        if entry.name in self._open:
            ended_ms = entry.at_ms + entry.duration_ms if entry.at_ms else 0
            self._end(entry.name, outcome, ended_ms, **fields)
        else:
            self.add("step", entry.name, entry.at_ms, entry.duration_ms, outcome=outcome, **fields)

    def _on_attempt_failed(self, entry: AttemptFailed) -> None:
        duration_ms = max(0, entry.at_ms - self._attempt_began_ms)
        failure = {"outcome": "failed", "text": entry.error, "traceback": entry.traceback}
        self.add("attempt", entry.step, self._attempt_began_ms, duration_ms, **failure)
        self._attempt_began_ms = entry.next_ms

    def _on_ended(self, entry: Ended) -> None:
        self._has_ended = True
        for operation in list(self._open):
            self._end(operation, outcome="", text="it was open when the task ended")
        self.add("ended", entry.step, entry.at_ms, outcome=entry.state, text=entry.error, traceback=entry.traceback)

    def _begin(self, operation: str, kind: Kind, name: str, at_ms: int, **fields: Any) -> None:
        # Each owner records again what it waits for, but it is still the same wait.
        if operation not in self._open:
            self._open[operation] = len(self.lines)
            self.add(kind, name, at_ms, outcome="open", **fields)

    def _end(self, operation: str, outcome: str, ended_ms: int = 0, **fields: Any) -> None:
        index = self._open.pop(operation, None)
        if index is not None:
            self._update(index, ended_ms, outcome=outcome, **fields)

    def _update(self, index: int, ended_ms: int, **fields: Any) -> None:
        line = self.lines[index]
        if ended_ms and line.at_ms:
            # The two times may come from the clocks of different nodes.
            fields["duration_ms"] = max(0, ended_ms - line.at_ms)
        self.lines[index] = replace(line, **fields)
