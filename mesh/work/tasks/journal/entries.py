"""The entries in the journal of a task: everything that must survive the node that runs it.

An entry is an array that begins with its tag. Readers skip tags and trailing fields that they do not know, so a new
field goes at the end. ``stored`` is one encoded value (``values``), or a reference to a large one.
``is_parts``: whether that value was a ``Part`` or a list of them; None if 0.2 wrote the entry.
"""

from __future__ import annotations

from typing import Any, Literal, TypeAlias

import msgspec
from msgspec import Raw

from mesh.trust.principal import Principal
from mesh.work.tasks.journal.failures import Failure

PRIORITIES: dict[str, int] = {"high": 0, "normal": 1, "low": 2}
Priority: TypeAlias = Literal["high", "normal", "low"]
# How a result gets its type. "strict": it did fit, so code that it no longer fits has changed. "loose": it did not fit,
# and the annotation is a hint. "plain": the annotation is ignored. "unchecked": strict if it fits, and else loose.
Reading: TypeAlias = Literal["strict", "loose", "plain", "unchecked"]

INLINE_BYTES_MAX = 96 << 10  # a larger value is stored apart from its entry, and read only when it is needed
EMPTY_NAME = '""'  # of a step that the function has named "", since that stands for none
NOTHING = Raw(b"\xc0")
TIMER, NAMED = "\0", "name/"  # prefixes: of a wait among the operations, and of a timer that the function has named
CANCEL = f"{TIMER}cancel/"  # and of a cancel among the calls


class Large(msgspec.Struct, frozen=True, array_like=True):
    """Where a large value is: in ``count`` lines of the record from ``first`` on, or in a blob, as 0.2 did."""

    size: int
    first: int = 0
    count: int = 0
    term: tuple[int, int, int] = (0, 0, 0)
    blob: str = ""


def reference(large: Large) -> Raw:
    """What stands for a large value in its entry: a MessagePack extension, which no value can contain."""
    return Raw(encode(msgspec.msgpack.Ext(1, encode(large))))


def large_of(stored: Raw) -> Large | None:
    """Where the value is, unless ``stored`` is the value itself."""
    first = memoryview(stored)[0]
    if 0xC7 <= first <= 0xC9 or 0xD4 <= first <= 0xD8:
        return msgspec.msgpack.decode(msgspec.msgpack.decode(stored).data, type=Large)
    return None


def shown(stored: Raw) -> Any:
    """The value as plain values; for a large one that is not loaded, its size."""
    large = large_of(stored)
    return msgspec.msgpack.decode(stored) if large is None else {"$large": large.size or large.blob}


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """Base class of all entries."""


class Submitted(Entry, frozen=True, tag="submitted"):
    """The first entry. ``stored``: the arguments. ``version``: None for the highest that a node has, "" for the
    function without one. ``until_ms``: it expires unless it has started by then, ``ttl_ms`` after it could.
    ``fingerprint``: of arguments with a key. ``start_ms``: it does not start earlier. ``agent``: the name of those that
    may run it. ``parent``: an id. ``trace``: the span in which it was submitted."""

    name: str
    namespace: str
    stored: Raw
    at_ms: int
    by: str
    priority: int = 1
    version: str | None = None
    until_ms: int | None = None
    stored_about: Raw = NOTHING
    ttl_ms: int = 0
    fingerprint: bytes = b""
    start_ms: int | None = None
    agent: str | None = None
    parent: str | None = None
    trace: str = ""
    caller: Principal | None = None  # in a mesh by invitation

    @property
    def arguments(self) -> Any:
        return shown(self.stored)

    @property
    def about(self) -> Any:
        return shown(self.stored_about)


class Started(Entry, frozen=True, tag="began"):
    """``node`` owns the task from now on, and runs the function from its first line. ``cause``: what became of the
    former owner; "" for the first one. ``version`` and ``keep_ms`` are those of the function."""

    at_ms: int
    cause: str = ""
    version: str | None = None
    epoch: int = 0
    node: str = ""
    keep_ms: int = 0


class StepCompleted(Entry, frozen=True, tag="step"):
    """A step or a ``once`` has returned. ``inner``: the operations that it called, whose names stay in use.
    Here and below, ``at_ms`` is for the timeline, and 0 if unknown. For a step it is when its last try began."""

    name: str
    stored: Raw
    inner: tuple[str, ...] = ()
    at_ms: int = 0
    duration_ms: int = 0
    reading: Reading = "strict"


class Filled(Entry, frozen=True, tag="filled"):
    """A value from outside with the defaults that its type has made, such as an id or a time, so that they stay the
    same. ``name``: of the question or the step; "" for the arguments; the id of a child and the type of its result."""

    name: str
    stored: Raw


class StepFailed(Entry, frozen=True, tag="failed"):
    """A step has raised at its last try, or a ``once`` has raised or is uncertain. ``causes``: the operations inside
    it whose errors led to this one. ``returns``: the JSON schema of the result of a ``once``, to resolve it."""

    name: str
    failure: Failure
    causes: tuple[str, ...] = ()
    inner: tuple[str, ...] = ()
    at_ms: int = 0
    duration_ms: int = 0
    traceback: str = ""
    returns: Any = None


class TryFailed(Entry, frozen=True, tag="try"):
    """A step has raised, and is tried again after ``pause_ms``."""

    name: str
    error: str
    traceback: str
    at_ms: int
    duration_ms: int
    pause_ms: int


class OnceStarted(Entry, frozen=True, tag="once"):
    """A step that must not be repeated is about to run."""

    name: str
    at_ms: int = 0


class Asked(Entry, frozen=True, tag="asked"):
    """The task waits for an answer. ``stored``: the question's data. ``returns``: the JSON schema of an answer.
    ``text``: the question, if it has another name."""

    name: str
    stored: Raw = NOTHING
    returns: Any = None
    until_ms: int | None = None
    timeout_ms: int = 0
    text: str = ""
    at_ms: int = 0
    is_parts: bool | None = None

    @property
    def data(self) -> Any:
        return shown(self.stored)


class Answered(Entry, frozen=True, tag="answered"):
    """An answer; only the first outcome of a question counts. ``id`` lets its writer see whether it is this one."""

    name: str
    stored: Raw
    by: str = ""
    id: str = ""
    is_parts: bool | None = None


class AnswerSeen(Entry, frozen=True, tag="seen"):
    """When the owner received the answer to a question."""

    name: str
    at_ms: int


class TimedOut(Entry, frozen=True, tag="timeout"):
    """The time for an answer is over."""

    name: str
    at_ms: int = 0


class TimerStarted(Entry, frozen=True, tag="sleep"):
    """The task sleeps for ``duration_ms``, until ``until_ms``. ``place``: where in the code, if it has no name."""

    name: str
    until_ms: int
    duration_ms: int = 0
    place: str = ""


class TimerFired(Entry, frozen=True, tag="woke"):
    """A sleep is over. A short one has only this entry."""

    name: str
    at_ms: int = 0


class ChildStarted(Entry, frozen=True, tag="child"):
    """The child ``name`` has this ``id``, and is about to be created on ``keepers``, unless it exists. ``task``: the
    name of its function. ``retries``: how often the parent had been sent again by then. The rest is as submitted."""

    name: str
    id: str
    task: str
    is_detached: bool
    at_ms: int
    keepers: tuple[bytes, ...]
    retries: int
    namespace: str = "default"
    version: str | None = None
    agent: str | None = None


class ChildCreated(Entry, frozen=True, tag="created"):
    """A majority of its keepers has the child. This is the outcome of ``ctx.submit``."""

    name: str


class ChildEnded(Entry, frozen=True, tag="child ended"):
    """A copy of the end of a child. ``state``: "unknown" if it was removed before its parent saw that."""

    name: str
    id: str
    state: str
    at_ms: int
    stored: Raw = NOTHING
    error: str = ""


class ChildGivenUp(Entry, frozen=True, tag="given up"):
    """The function cancels this child, so no retry lets it run again."""

    name: str


class Awaited(Entry, frozen=True, tag="awaited"):
    """The function waits for a child. Each such wait is an operation."""

    operation: str


class Joined(Entry, frozen=True, tag="joined"):
    """The outcome of that wait: the function gets the end of ``child``."""

    operation: str
    child: str


class Cancelled(Entry, frozen=True, tag="cancelled"):
    """The function itself cancelled an operation, as ``asyncio.wait_for`` does. It did not see another outcome of
    it, so this one overrides that. The other fields are as in ``Called``; ``after`` is None if no other call was
    open."""

    operation: str
    age_ms: int
    at_ms: int = 0
    after_ms: int = 0
    after: str | None = None
    step: str = ""


class Called(Entry, frozen=True, tag="called"):
    """The function called ``operation`` beside another one, ``after_ms`` after it saw the outcome of ``after`` ("":
    after its start), and ``age_ms`` after its start. ``step``: if it is that step's function. See ``call_order``."""

    operation: str
    after: str
    after_ms: int
    age_ms: int = 0
    step: str = ""


class Paced(Entry, frozen=True, tag="pace"):
    """When the function of ``step`` ("": the task's own) made calls and saw their outcomes, and when its timers led to
    calls or cancels. The times are in milliseconds from its start; None: after the last of those timers.
    ``is_first``: it replaces those of earlier runs."""

    step: str
    calls: dict[str, tuple[int, int | None]]
    timers: list[int]
    is_first: bool


class Cleared(Entry, frozen=True, tag="cleared"):
    """Undoes something: the ``start`` of a ``once`` that did not run after all, a ``cancel`` that the function does not
    repeat, an ``answer`` or a resolved result that does not fit its type, or the order of the ``calls`` in a step
    ("": outside of steps)."""

    operation: str
    what: Literal["start", "cancel", "answer", "calls"]
    reason: str = ""


class Checkpoint(Entry, frozen=True, tag="checkpoint"):
    """Where a long loop continues. ``digests``: of the arguments of the operations before it; see ``name_reuse``."""

    stored: Raw
    digests: dict[str, int] = {}


class StateChanged(Entry, frozen=True, tag="state"):
    """The task is paused, or continues: with its next attempt, or with what it waited for. "recovering": its owner
    has restarted, and no node can continue it now."""

    state: Literal["paused", "processing", "checkpointing", "scheduled", "waiting_input", "recovering"]
    by: str = ""


class Overdue(Entry, frozen=True, tag="overdue"):
    """The last attempt took too long, in ``step``. Any later owner only cleans up, and ends it with ``error``."""

    error: str
    step: str


class Busy(Entry, frozen=True, tag="busy"):
    """Whether steps run beside the open questions and timers."""

    is_busy: bool


class BackingOff(Entry, frozen=True, tag="backoff"):
    """Whether a step pauses before its next try, or a ``once`` waits for a majority, and no other step runs."""

    is_backing_off: bool


class Queued(Entry, frozen=True, tag="queued"):
    """Whether the task could continue, and waits for a slot of its owner."""

    is_queued: bool


class Progress(Entry, frozen=True, tag="news"):
    """Progress, or a part of the result, for watchers."""

    progress: float | None = None
    text: str | None = None
    stored: Raw = NOTHING
    is_parts: bool | None = None


class AttemptFailed(Entry, frozen=True, tag="attempt"):
    """The next attempt begins at ``next_ms``. ``clears``: operations that ended this one, and that run again.
    ``step``: the step, question or child whose error led to this one."""

    error: str
    at_ms: int
    next_ms: int
    clears: tuple[str, ...] = ()
    step: str = ""
    traceback: str = ""


class Released(Entry, frozen=True, tag="left"):
    """The owner gives the task up in order. Another node continues, after ``delay_ms`` (until ``next_ms``) if given."""

    reason: str
    next_ms: int | None = None
    delay_ms: int = 0
    at_ms: int = 0


class Ended(Entry, frozen=True, tag="ended"):
    """The task has ended. ``stored``: its result. ``requests``: the number of the last one that it had seen.
    ``clears``: operations whose failure ended it, and that run again after a retry. A second one of these after a
    failure says that the time for a retry is over."""

    state: Literal["completed", "failed", "canceled", "rejected"]
    at_ms: int
    stored: Raw = NOTHING
    error: str = ""
    requests: int = 0
    clears: tuple[str, ...] = ()
    keep_ms: int = 0  # in place of that of its start
    step: str = ""  # as in ``AttemptFailed``
    traceback: str = ""
    is_parts: bool | None = None


class Requested(Entry, frozen=True, tag="requested"):
    """A request to the owner. ``number``: its place among those of an imported task."""

    do: Literal["pause", "resume", "cancel", "retry"]
    by: str = ""
    id: str = ""
    number: int = 0


class Resolved(Entry, frozen=True, tag="resolved"):
    """A ``once`` of a failed task was settled. The task continues with this result, or runs the step again."""

    name: str
    stored: Raw
    run_again: bool
    by: str = ""
    id: str = ""


class Migrated(Entry, frozen=True, tag="migrated"):
    """0.3 has imported the entries before this one. Its members recognize duplicates by that."""


Command: TypeAlias = Answered | Requested | Resolved
"""Entries that any node may write. The others are written by the owner, or for a task that has none."""

AnyEntry: TypeAlias = (
    Submitted
    | Started
    | StepCompleted
    | Filled
    | StepFailed
    | TryFailed
    | OnceStarted
    | Asked
    | AnswerSeen
    | TimedOut
    | TimerStarted
    | TimerFired
    | ChildStarted
    | ChildCreated
    | ChildEnded
    | ChildGivenUp
    | Awaited
    | Joined
    | Cancelled
    | Called
    | Cleared
    | Checkpoint
    | StateChanged
    | Paced
    | Overdue
    | Busy
    | BackingOff
    | Queued
    | Progress
    | AttemptFailed
    | Released
    | Ended
    | Migrated
    | Command
)

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(AnyEntry).decode


def encode(value: Any) -> bytes:
    """The bytes of an entry, or of a part of one."""
    if type(value) is StepCompleted and value.reading == "strict":
        # The default is left out, so the usual step has the bytes that 0.3 writes.
        return _encode((value.__struct_config__.tag, *msgspec.structs.astuple(value)[:-1]))
    return _encode(value)


def decode(body: bytes) -> AnyEntry | None:
    """The entry; None if it is of a later version."""
    try:
        entry: AnyEntry = _decode(body)
    except msgspec.ValidationError:
        return None
    return entry


def stored_of(entry: AnyEntry) -> Raw:
    """The value of an entry of any kind."""
    return getattr(entry, "stored", NOTHING)


def with_stored(entry: AnyEntry, stored: Raw) -> AnyEntry:
    """The entry with another value."""
    return msgspec.structs.replace(entry, stored=stored)


def is_unnamed(operation: str) -> bool:
    """Whether it is a wait that is counted from the last checkpoint, so that its name is used again."""
    return operation[:1] == TIMER and not operation.startswith(NAMED, 1)
