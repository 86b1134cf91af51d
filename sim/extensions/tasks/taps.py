"""Records the steps of durable tasks, for the HTML report."""

from gossamer.mesh.extensions.tasks.engine import Engine
from gossamer.mesh.extensions.tasks.journal import entries
from gossamer.mesh.extensions.tasks.journal.interface import TaskJournal, Write
from gossamer.mesh.extensions.tasks.journal.large_values import shown
from gossamer.sim.tools.taps.timeline import Timeline, brief

ID_CHARS = 6


def tap(timeline: Timeline) -> None:
    """Record journal entries. That happens before they are durable, so a step that a crash repeats appears twice."""

    def add(name: str, id: str, entry: entries.JournalEntry | None) -> None:
        if text := _describe(entry):
            timeline.add("task", f"{name} …{id[-ID_CHARS:]}: {text}")

    def on_write(journal: TaskJournal, write: Write) -> None:
        add(journal.status.task.name, journal.status.id, write.entry)

    timeline.before(Engine, "_report_submitted", lambda _, id, entry: add(entry.name, id, entry))
    timeline.before(TaskJournal, "_queue", on_write)


def _describe(entry: entries.JournalEntry | None) -> str:
    """Describe a journal entry. Return "" for entries that only serve the replay."""
    match entry:
        case entries.Submitted():
            return f"submitted with {brief(entry.arguments)}"
        case entries.Started():
            return f"continues here ({entry.cause})" if entry.cause else "started"
        case entries.OnceStarted():
            return f"once {entry.name!r} begins"
        case entries.StepCompleted():
            return f"step {entry.name!r} returned {brief(shown(entry.stored))}"
        case entries.StepFailed():
            return f"step {entry.name!r} failed: {entry.failure.text}"
        case entries.TryFailed():
            return f"step {entry.name!r} raised {entry.error}, and is tried again"
        case entries.Asked():
            return f"asks {entry.name!r}"
        case entries.Answered():
            return f"{entry.name!r} answered with {brief(shown(entry.stored))}"
        case entries.Signaled():
            return f"signal {entry.name!r} with {brief(shown(entry.stored))}"
        case entries.TimedOut():
            return f"{entry.name!r} timed out"
        case entries.TimerStarted():
            return f"sleeps for {entry.duration_ms / 1000:.10g} s"
        case entries.ChildStarted():
            return f"starts the child {entry.task} …{entry.id[-ID_CHARS:]}"
        case entries.AttemptFailed():
            return f"attempt failed: {entry.error}"
        case entries.Released():
            return f"leaves this node: {entry.reason}"
        case entries.Requested():
            return f"{entry.do} requested"
        case entries.Ended():
            return f"{entry.state}: {entry.error or brief(shown(entry.stored))}"
        case _:
            return ""
