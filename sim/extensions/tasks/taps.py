"""Records the steps of durable tasks, and who holds which lock."""

from __future__ import annotations

from mesh.extensions.consensus.recipes.lease import Claim
from mesh.extensions.consensus.recipes.lock import Lock
from mesh.extensions.tasks.engine import Engine
from mesh.extensions.tasks.journal import entries
from mesh.extensions.tasks.journal.interface import Journal, Write
from sim.tools.taps.timeline import Timeline, brief

ID_CHARS = 6


def tap_tasks(timeline: Timeline) -> None:
    """An entry is recorded before it is durable, so a step that a crash repeats appears twice."""

    def add(name: str, id: str, entry: entries.Entry | None) -> None:
        if text := _describe(entry):
            timeline.add("task", f"{name} …{id[-ID_CHARS:]}: {text}")

    def on_write(journal: Journal, write: Write) -> None:
        add(journal.status.task.name, journal.status.id, write.entry)

    timeline.before(Engine, "_report_submitted", lambda _, id, entry: add(entry.name, id, entry))
    timeline.before(Journal, "_queue", on_write)


def _describe(entry: entries.Entry | None) -> str:
    """Return "" for entries that only serve the replay."""
    match entry:
        case entries.Submitted():
            return f"submitted with {brief(entry.arguments)}"
        case entries.Started():
            return f"continues here ({entry.cause})" if entry.cause else "started"
        case entries.OnceStarted():
            return f"once {entry.name!r} begins"
        case entries.StepCompleted():
            return f"step {entry.name!r} returned {brief(entries.shown(entry.stored))}"
        case entries.StepFailed():
            return f"step {entry.name!r} failed: {entry.failure.text}"
        case entries.TryFailed():
            return f"step {entry.name!r} raised {entry.error}, and is tried again"
        case entries.Asked():
            return f"asks {entry.name!r}"
        case entries.Answered():
            return f"{entry.name!r} answered with {brief(entries.shown(entry.stored))}"
        case entries.Signaled():
            return f"signal {entry.name!r} with {brief(entries.shown(entry.stored))}"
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
            return f"{entry.state}: {entry.error or brief(entries.shown(entry.stored))}"
        case _:
            return ""


def tap_locks(timeline: Timeline) -> None:
    # ``Lease.remaining`` and ``lost`` are not read here: reading them can end the lease.
    def add(claim: Claim, what: str) -> None:
        if claim.token:
            timeline.add("lock", f"{claim.name}: token {claim.token} {what}")

    def on_release(claim: Claim) -> None:
        if not claim.ended.is_set():
            add(claim, "released")

    timeline.before(Lock, "_acquire", lambda lock, *_: timeline.add("lock", f"{lock.name}: requested"))
    timeline.after(Claim, "begin", lambda _, claim, *args: add(claim, "acquired"))
    timeline.before(Claim, "_report_loss", lambda claim, cause: add(claim, f"lost: {cause}"))
    timeline.before(Claim, "release", on_release)
