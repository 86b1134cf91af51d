"""The entries in the journal of a task: everything that must survive the node that runs it.

An entry is an array that begins with its tag. Readers skip tags and trailing fields that they do not know, so a new
field goes at the end and has a default. Tags and the order of fields are stored, and must never change.

These fields mean the same in every entry:

- ``stored`` is one encoded value (see ``values``), or a reference to a large one.
- ``is_parts`` is whether that value was a ``Part`` or a list of them. It is None in entries of format 2.
- ``at_ms``, ``until_ms``, ``start_ms`` and ``next_ms`` are milliseconds since 1970. An ``at_ms`` of 0 is unknown.
- The ``id`` of a command lets its writer find out whether the command had an effect.

An *attempt* is one run of the task's function, and a *try* is one run of a step's function. A *retry* is the command
that reopens a failed task.
"""

from enum import IntEnum
from functools import reduce
from operator import or_
from typing import Any, Literal, NamedTuple, TypeAlias

import msgspec
from msgspec import Raw

from gossamer.mesh.extensions.tasks.journal.failures import Failure
from gossamer.mesh.extensions.tasks.journal.large_values import shown
from gossamer.mesh.trust.principal import Principal

PRIORITIES: dict[str, int] = {"high": 0, "normal": 1, "low": 2}
Priority: TypeAlias = Literal["high", "normal", "low"]
# How a recorded result is converted to its annotated type:
# - "strict": it fitted the type when it was recorded. If it no longer fits, the code has changed.
# - "loose": it did not fit, so the annotation is only a hint.
# - "plain": the annotation is ignored.
# - "unchecked": it is read as "strict" if it fits, and otherwise as "loose".
# - "outcomes": it is a list with errors among its items.
Reading: TypeAlias = Literal["strict", "loose", "plain", "unchecked", "outcomes"]
# A task is "in saga" if an ancestor has undos, which wait for its effects. An "undo" is one of those, or below one.
Role: TypeAlias = Literal["", "in saga", "undo"]
CallKind: TypeAlias = Literal["once", "question", "child"]
# The revision of a write and the number of keys that it has deleted, or else the arguments of its ``VersionMismatch``.
WriteResult: TypeAlias = tuple[int, int, tuple[str, int, int] | None]

FIRED_TIMERS_MAX = 10_000  # per function; older ones run in real time on replay
NOTHING = Raw(b"\xc0")  # None in MessagePack


class KeySearch(IntEnum):
    """How far the submitter of a task has searched for another one with its key. See ``key_settlement``."""

    NEEDLESS = 0  # the task has no key, consensus has registered its key, or it is from before format 4
    COMPLETE = 1
    PARTIAL = 2
    WITHOUT_SUCCESSORS = 3  # the members that stopped last were absent, and would have the only copies


class Preference(msgspec.Struct, frozen=True, array_like=True):
    """The task was submitted as a function of ``agent``. Other agents get it only while that one takes no tasks."""

    agent: str
    function: str  # see ``Capability.function``


class QuestionId(msgspec.Struct, frozen=True, array_like=True):
    """The question ``name`` of the task with the id ``task``, as it is asked after a number of refused answers."""

    task: str
    name: str
    refusals: int


class JournalEntry(msgspec.Struct, frozen=True, array_like=True):
    """Base class of all entries."""


class TimedEntry(JournalEntry, frozen=True):
    """An entry from which the timeline is computed."""


class Submitted(JournalEntry, frozen=True, tag="submitted"):
    """The task was submitted. This is the first entry of every journal."""

    name: str
    namespace: str
    stored: Raw  # the arguments
    at_ms: int
    by: str
    priority: int = 1  # see ``PRIORITIES``
    version: str | None = None  # None selects the highest that a node has, and "" the function without a version
    until_ms: int | None = None  # the task expires unless it has started by then
    stored_about: Raw = NOTHING
    ttl_ms: int = 0  # the time from its earliest start to ``until_ms``
    fingerprint: bytes = b""  # a digest of the arguments, if the task has a key
    start_ms: int | None = None  # the task does not start earlier
    agent: str | None = None  # only agents of this name may run it
    parent: str | None = None  # the id of the task that submitted it
    trace: str = ""  # the span in which it was submitted
    caller: Principal | None = None  # who submitted it, in a mesh by invitation
    key_search: KeySearch = KeySearch.NEEDLESS
    start_delay_ms: int = 0  # the ``delay`` from which ``start_ms`` was computed
    preference: Preference | None = None
    role: Role = ""
    queued_ms: int = 0  # it queues as if it had been due since then; 0 for its own time

    @property
    def arguments(self) -> Any:
        return shown(self.stored)

    @property
    def about(self) -> Any:
        return shown(self.stored_about)


class Started(TimedEntry, frozen=True, tag="began"):
    """``node`` owns the task from now on, and runs the function from its first line."""

    at_ms: int
    cause: str = ""  # what became of the former owner (see ``timeline.CAUSES``), or "" if there was none
    version: str | None = None  # the version of the function on this node
    epoch: int = 0  # increases with each owner
    node: str = ""
    keep_ms: int = 0  # the ``keep`` option of that function
    code: bytes = b""  # ``Fingerprint.text`` of its code
    tree: bytes = b""  # and ``Fingerprint.tree``, which format 4 lacks


class StepCompleted(TimedEntry, frozen=True, tag="step"):
    """A step or a ``once`` has returned."""

    name: str
    stored: Raw  # the result
    inner: tuple[str, ...] = ()  # the operations that it called; their names stay in use when a replay skips it
    at_ms: int = 0  # when its last try began
    duration_ms: int = 0
    reading: Reading = "strict"


class LateResult(JournalEntry, frozen=True, tag="late"):
    """A ``once`` has returned on the owner of ``epoch``, which had lost the task. See ``StepCompleted``."""

    name: str
    stored: Raw
    epoch: int
    inner: tuple[str, ...]
    at_ms: int
    duration_ms: int
    reading: Reading

    @property
    def completed(self) -> StepCompleted:
        return StepCompleted(self.name, self.stored, self.inner, self.at_ms, self.duration_ms, self.reading)


class Filled(JournalEntry, frozen=True, tag="filled"):
    """A value from outside the task was completed with the defaults of its type.

    A default such as a new id or the current time would differ on replay, so the completed value is recorded.
    """

    name: str  # the question or the step; "" for the arguments; for a child, its id and the type of its result
    stored: Raw


class Defaulted(JournalEntry, frozen=True, tag="defaulted"):
    """The constant defaults of the arguments, which the task keeps if a deploy changes them. See ``arguments``."""

    stored: Raw


class CallDigested(JournalEntry, frozen=True, tag="digested"):
    """The arguments of a ``once``, a question or a child that is about to begin. See ``replay_check``."""

    name: str
    kind: CallKind
    digests: dict[str, bytes]
    target: str = ""  # the name of its function or task
    steps: tuple[str, ...] = ()  # the steps that enclose it
    handles_error: bool = False  # it was called while an exception was being handled
    # Journals of format 6 have one more field, of bytes.


class CallDiffered(JournalEntry, frozen=True, tag="differed"):
    """A replay has made a recorded call with other arguments."""

    name: str
    digests: dict[str, bytes]
    # Journals of format 6 have one more field, a bool.


class Sampled(JournalEntry, frozen=True, tag="sampled"):
    """The outcome of ``ctx.now`` or ``ctx.uuid``."""

    operation: str
    value: str
    site: tuple[bytes, ...] = ()  # see ``SampleSite``


class Patched(JournalEntry, frozen=True, tag="patched"):
    """The result of ``ctx.patched``."""

    name: str
    is_patched: bool


class StepFailed(TimedEntry, frozen=True, tag="failed"):
    """A step has raised at its last try, or a ``once`` has raised or is uncertain."""

    name: str
    failure: Failure
    causes: tuple[str, ...] = ()  # the operations inside it whose errors led to this one
    inner: tuple[str, ...] = ()  # as in ``StepCompleted``
    at_ms: int = 0
    duration_ms: int = 0
    traceback: str = ""
    returns: Any = None  # for a ``once``, the JSON schema of a result with which it can be resolved


class TryFailed(TimedEntry, frozen=True, tag="try"):
    """A step has raised, and is tried again after ``pause_ms``."""

    name: str
    error: str
    traceback: str
    at_ms: int
    duration_ms: int
    pause_ms: int


class KeyAwaited(JournalEntry, frozen=True, tag="key awaited"):
    """A ``once`` or a child waits until the key of the task is settled."""

    obstacle: str  # as text for people


class KeySettled(JournalEntry, frozen=True, tag="key settled"):
    """This record is the task of its key. Any other one is dropped before its first ``once``."""


class OnceStarted(TimedEntry, frozen=True, tag="once"):
    """A step that must not be repeated is about to run.

    A later owner that finds this entry without an outcome cannot know whether the step had its effect.
    """

    name: str
    at_ms: int = 0


class Reached(JournalEntry, frozen=True, tag="reached"):
    """A request of the ``once`` ``name`` may be at work on these other ``nodes``. This replaces its last such entry."""

    name: str
    nodes: tuple[str, ...]


class Asked(TimedEntry, frozen=True, tag="asked"):
    """The task waits for an answer."""

    name: str
    stored: Raw = NOTHING  # the data of the question
    returns: Any = None  # the JSON schema of an answer
    until_ms: int | None = None  # the deadline for an answer
    timeout_ms: int = 0
    text: str = ""  # the question, if it differs from ``name``
    at_ms: int = 0
    is_parts: bool | None = None

    @property
    def data(self) -> Any:
        return shown(self.stored)


class Answered(TimedEntry, frozen=True, tag="answered"):
    """A question was answered. This counts only if it is the first outcome of that question."""

    name: str
    stored: Raw
    by: str = ""
    id: str = ""
    is_parts: bool | None = None


class AnswerSeen(TimedEntry, frozen=True, tag="seen"):
    """The owner has received an answer. The timeline needs this entry, since ``Answered`` has no time."""

    name: str
    at_ms: int


class TimedOut(TimedEntry, frozen=True, tag="timeout"):
    """The time for an answer or a signal is over."""

    name: str
    at_ms: int = 0


class Signaled(TimedEntry, frozen=True, tag="signaled"):
    """A caller has sent a signal. It is queued until the function receives it. A second one with its id is ignored."""

    name: str
    stored: Raw
    by: str
    id: str
    readings: tuple[bytes, ...] = ()  # what else the words of a command may mean, if ``stored`` has another type
    at_ms: int = 0  # when it was sent, if a call with a timeout was waiting for it


class Receiving(TimedEntry, frozen=True, tag="receiving"):
    """The function waits for a signal named ``name``. The other fields are as in ``Asked``."""

    operation: str
    name: str
    at_ms: int
    returns: Any = None
    until_ms: int | None = None
    timeout_ms: int = 0


class Received(TimedEntry, frozen=True, tag="received"):
    """The signal ``id`` is the outcome of ``operation``."""

    operation: str
    id: str
    name: str
    at_ms: int


class SignalDropped(TimedEntry, frozen=True, tag="signal dropped"):
    """The signal ``id`` does not have the type that the function receives."""

    id: str
    name: str
    reason: str
    at_ms: int


class TimerStarted(TimedEntry, frozen=True, tag="sleep"):
    """The task sleeps for ``duration_ms``, until ``until_ms``."""

    name: str  # the operation, without the prefix TIMER
    until_ms: int
    duration_ms: int = 0
    place: str = ""  # the line of an unnamed sleep; a replay finds it by this and ``call`` if its duration has jitter
    call: bytes = b""


class TimerFired(TimedEntry, frozen=True, tag="woke"):
    """A sleep is over. A short one has only this entry."""

    name: str
    at_ms: int = 0


class ChildStarted(TimedEntry, frozen=True, tag="child"):
    """A child is about to be created on ``keepers``, unless it exists.

    Its id is recorded before the child exists, so that a replay finds the same child and creates no second one.
    """

    name: str  # the name of the child in its parent
    id: str
    task: str  # the name of its function
    is_detached: bool
    at_ms: int
    keepers: tuple[bytes, ...]
    retries: int  # how often the parent had been retried by then
    namespace: str = "default"  # this field and the next two are as in ``Submitted``
    version: str | None = None
    agent: str | None = None
    is_lost: bool = False  # no member has it after a restore, and its parent is held for that


class ChildCreated(JournalEntry, frozen=True, tag="created"):
    """A majority of its keepers has the child. This is the outcome of ``ctx.submit``."""

    name: str


class ChildEnded(TimedEntry, frozen=True, tag="child ended"):
    """A child has ended. The parent copies the end, since a replay may need it after the child was removed."""

    name: str
    id: str
    state: str  # "unknown" if the child was removed before its parent saw the end
    at_ms: int
    stored: Raw = NOTHING  # the result
    error: str = ""
    has_cleaned_up: bool = False  # see ``Ended.cleaned_up``
    error_places: tuple[int, ...] = ()  # see ``Ended``


class ChildAsked(JournalEntry, frozen=True, tag="child asked"):
    """``child``, or one of its descendants, waits for an answer. See ``child_records``."""

    child: str
    question: QuestionId
    asked: Asked  # under its name in this task, and without its data
    stored: Raw  # that data


class ChildAnswered(JournalEntry, frozen=True, tag="child answered"):
    """The question of a ``ChildAsked`` is closed."""

    name: str
    stored: Raw = NOTHING  # the answer
    by: str | None = None  # None if it has no answer
    is_parts: bool | None = None


class ChildHeld(JournalEntry, frozen=True, tag="child held"):
    """The child ``name``, or a task below it, is held. This only explains why its parent waits."""

    name: str
    task: str  # the id of the held task, or "" when it continues


class ChildGivenUp(JournalEntry, frozen=True, tag="given up"):
    """The function cancels this child, so no retry lets it run again."""

    name: str


class Awaited(JournalEntry, frozen=True, tag="awaited"):
    """The function waits for a child. Each such wait is an operation."""

    operation: str


class Joined(JournalEntry, frozen=True, tag="joined"):
    """A wait for a child is over, and the function receives the end of ``child``."""

    operation: str
    child: str


class UndoRecorded(JournalEntry, frozen=True, tag="undo"):
    """If the task fails or is canceled, ``task`` runs under ``id``. This is the outcome of ``ctx.undo``."""

    operation: str
    name: str
    id: str
    task: str
    namespace: str  # this field and the next ones are as in ``Submitted``
    stored: Raw
    fingerprint: bytes
    preference: Preference | None
    trace: str


class UndoStarted(JournalEntry, frozen=True, tag="undo started"):
    """The task of an undo is about to be created, unless it exists."""

    id: str


class UndoEnded(TimedEntry, frozen=True, tag="undo ended"):
    """The task of an undo has ended, so the one that was recorded before it is due."""

    id: str
    name: str
    state: str
    error: str = ""
    began_ms: int = 0
    at_ms: int = 0


class Cancelled(TimedEntry, frozen=True, tag="cancelled"):
    """The function itself has cancelled an operation, as ``asyncio.wait_for`` does.

    This overrides any outcome of the operation, since the function did not see that. The fields are as in ``Called``.
    """

    operation: str
    age_ms: int
    at_ms: int = 0
    after_ms: int = 0
    after: str | None = None  # None if no other call was open
    step: str = ""
    timers: tuple[int, ...] | None = None  # the times of the fired timers that may have caused it; see ``Paced``

    @property
    def timer_times(self) -> tuple[int, ...]:
        """``timers``. Format 3 lacks them, and has a timer at the time of the cancel or from the 20 ms before it."""
        return tuple(range(self.age_ms - 20, self.age_ms + 1)) if self.timers is None else self.timers


class Called(JournalEntry, frozen=True, tag="called"):
    """The function has called ``operation`` while another one was open.

    On replay all outcomes are there at once, so each must wait for the calls that came before it. See ``call_order``.
    """

    operation: str
    after: str  # the operation whose outcome the function had seen last, or "" for its start
    after_ms: int  # the time since then
    age_ms: int = 0  # the time since the start of the function
    step: str = ""  # the step whose function made the call, or "" for the task's own function


class FiredTimer(NamedTuple):
    """A timer of asyncio that has fired while its function had an open call. Times are as in ``Paced``."""

    at_ms: int
    delay_ms: int | None = None  # entries of format 3 have only the time
    # The delay of the first timer with the same deadline. No time passes on replay, so they all get this delay.
    first_delay_ms: int = 0
    outcome_ms: int = 0  # the time of the last outcome before it started
    call_ms: int = 0  # the time of the last call before it fired


class Paced(JournalEntry, frozen=True, tag="pace"):
    """Timers of asyncio that have fired in a function, and the calls around them.

    All times are milliseconds on the function's clock. See ``pace``.
    """

    step: str  # as in ``Called``
    # For each operation, when it was called and when its outcome was seen. None means after the last of ``timers``.
    calls: dict[str, tuple[int, int | None]]
    timers: list[int]  # the times of ``fired``, which is all that entries of format 3 have
    is_first: bool = False  # it replaces the earlier entries, as the first one of each run does in format 3
    fired: list[FiredTimer] | None = None
    cleared: list[int] = []  # the times of earlier timers that no longer count


class TimersPassed(JournalEntry, frozen=True, tag="timers passed"):
    """Timers of asyncio with these delays have fired while no call was open, after the outcome of ``after``."""

    after: str  # "" if there was none since the start or the last checkpoint
    delays_ms: list[int]


class Cleared(TimedEntry, frozen=True, tag="cleared"):
    """An earlier entry no longer counts. ``what`` is one of these:

    - "start": the start of a ``once`` that did not run after all.
    - "cancel": a cancel that the function does not repeat.
    - "answer": an answer, or a resolved result, that does not fit its type.
    - "calls": the order of the calls in the step ``operation``, or outside of steps if that is "".
    """

    operation: str
    what: Literal["start", "cancel", "answer", "calls"]
    reason: str = ""


class Leased(JournalEntry, frozen=True, tag="leased"):
    """``operation`` runs in a critical section of ``lock``, under the lease with this ``key`` and ``token``."""

    lock: str
    step: str  # the step whose function takes the lock, or "" for the task's own function
    number: int  # counts the acquisitions of this lock in that function, since the last checkpoint
    key: bytes
    token: int
    operation: str  # "" for a checkpoint
    is_direct: bool  # that function itself has called it, and before any loss of the lease


class LeaseEnded(JournalEntry, frozen=True, tag="lease ended"):
    """The function has left the critical section of the lease with this token."""

    token: int
    is_lost: bool
    writes: tuple[WriteResult, ...] = ()  # of its writes with ``if_held`` outside of steps
    is_raised: bool = False  # the exit reports a loss, which it did not in format 6


class LockMissed(JournalEntry, frozen=True, tag="lock missed"):
    """``count`` calls have raised ``LockTimeout`` before an acquisition. The first fields are as in ``Leased``."""

    lock: str
    step: str
    number: int
    tries: int  # the failed ones of ``step``
    count: int  # 0 clears the record
    name: str
    holder: str
    effects: int  # how many children and calls of ``once`` the task had begun


class QuotaBlockEnded(JournalEntry, frozen=True, tag="quota block ended"):
    """The function has left a block of ``quota.hold``. ``step`` and ``number`` are as in ``Leased``.

    With a suffix to ``quota``, it marks the first outcome in a block, or a call such as ``take``.
    """

    quota: str
    step: str
    number: int


class Checkpoint(JournalEntry, frozen=True, tag="checkpoint"):
    """The function has saved the value from which a long loop continues on replay."""

    stored: Raw
    digests: dict[str, int] = {}  # of the arguments of the operations before it; see ``name_reuse``
    signals: dict[str, int] = {}  # the counts of ``SignalNames`` that have changed since the last checkpoint


class StateChanged(JournalEntry, frozen=True, tag="state"):
    """The task has paused, has resumed, or begins its next attempt.

    The coordinator writes "recovering" if the owner has restarted and no node can continue the task now.
    """

    state: Literal["paused", "processing", "checkpointing", "scheduled", "waiting_input", "recovering"]
    by: str = ""


class Overdue(JournalEntry, frozen=True, tag="overdue"):
    """The last attempt took too long, in ``step``. A later owner only cleans up, and fails with ``error``."""

    error: str
    step: str


class Busy(JournalEntry, frozen=True, tag="busy"):
    """Records whether steps are running while questions or timers are open."""

    is_busy: bool


class BackingOff(JournalEntry, frozen=True, tag="backoff"):
    """Records whether the task only waits: a step for its next try, a ``once`` for a majority, or for a replay."""

    is_backing_off: bool


class Queued(JournalEntry, frozen=True, tag="queued"):
    """Records whether the task could continue, but waits for a slot on its owner."""

    is_queued: bool


class StepTry(NamedTuple):
    """One try of ``step``. ``position`` is the length of the journal at its start, which no other of its tries has."""

    step: str
    position: int


class Progress(JournalEntry, frozen=True, tag="news"):
    """The function reports progress, or emits a value. None leaves ``progress`` or ``text`` as it was."""

    progress: float | None = None
    text: str | None = None
    stored: Raw = NOTHING
    is_parts: bool | None = None
    step_try: StepTry | None = None  # the try that has emitted the value; None outside of steps, and in older entries


class AttemptFailed(TimedEntry, frozen=True, tag="attempt"):
    """An attempt has failed, and the next one begins at ``next_ms``."""

    error: str
    at_ms: int
    next_ms: int
    clears: tuple[str, ...] = ()  # the operations that ended this attempt, and that run again in the next
    step: str = ""  # the step, question or child whose error led to this one
    traceback: str = ""
    is_pause_requested: bool = False  # by ``RetryAfter``, so the next owner keeps it too
    handlers: tuple[str, ...] = ()  # the calls that have handled the error, as in a ``finally`` block


class Parked(JournalEntry, frozen=True, tag="parked"):
    """The task needs no node until the next entry, or until ``until_ms``. See ``parking``."""

    after: int  # the number of entries that its owner had seen; it is void if a command has come between
    until_ms: int | None = None  # the first deadline of its waits
    duration_ms: int = 0  # of that wait


class Released(TimedEntry, frozen=True, tag="left"):
    """The owner gives the task up, so that another node can continue it."""

    reason: str
    next_ms: int | None = None  # if it is set, the task does not continue earlier
    delay_ms: int = 0  # the length of that delay
    at_ms: int = 0
    is_held: bool = False  # its replay differs from the recorded calls, which a person may accept


class Ended(TimedEntry, frozen=True, tag="ended"):
    """The task has ended. After a failure, a second such entry means that the task can no longer be retried.

    With ``is_cleaning_up`` a task has ended for its callers, and a second such entry ends its clean-up.
    """

    state: Literal["completed", "failed", "canceled", "rejected"]
    at_ms: int
    stored: Raw = NOTHING  # the result
    error: str = ""
    requests: int = 0  # in a journal of format 2, the number of the last request that the task had seen
    # What runs again after a retry: the operations whose failure ended the task, or the clean-up of a canceled one.
    clears: tuple[str, ...] = ()
    keep_ms: int = 0  # overrides ``Started.keep_ms``, unless it is 0
    step: str = ""  # as in ``AttemptFailed``
    traceback: str = ""
    is_parts: bool | None = None
    is_cleaning_up: bool = False
    note: str = ""  # what a cancel has interrupted; it is no part of ``error``, which programs compare
    cleaned_up: str = ""  # names the calls that have handled its failure, whose effect a retry would ignore
    has_open_cleanup: bool = False  # the clean-up of a canceled task has fallen short, and can be retried
    error_places: tuple[int, ...] = ()  # in a result that is a list; see ``values.without_errors``
    discards_undos: bool = False  # the task is from a backup, and may have completed since
    has_silent_owner: bool = False  # its coordinator has ended it, while the owner may still have been computing
    handlers: tuple[str, ...] = ()  # as in ``AttemptFailed``


class Requested(TimedEntry, frozen=True, tag="requested"):
    """A caller asks to pause, resume, cancel or retry the task."""

    do: Literal["pause", "resume", "cancel", "retry"]
    by: str = ""
    id: str = ""
    number: int = 0  # its position among the requests to an imported task
    is_resumable: bool = False  # the failure of its parent cancels the task, so a retry may let it continue
    from_step: str | None = None  # a retry runs this step again, and those that have ended after it
    is_forced: bool = False  # a cancel skips the clean-up


class Resolved(TimedEntry, frozen=True, tag="resolved"):
    """A person has decided about an uncertain ``once`` of a failed task. This also retries the task."""

    name: str
    stored: Raw  # the result of the step, unless it runs again
    run_again: bool
    by: str = ""
    id: str = ""


class Accepted(TimedEntry, frozen=True, tag="accepted"):
    """A person lets a held task continue, although its replay differs from the recorded calls."""

    by: str = ""
    id: str = ""


class Migrated(JournalEntry, frozen=True, tag="migrated"):
    """In format 3, the entries before this one come from format 2. The importer chooses among duplicates by it."""


Command: TypeAlias = Accepted | Answered | Requested | Resolved | Signaled
"""Entries that any node may write. The others are written by the owner, or for a task that has none."""

_encode = msgspec.msgpack.Encoder().encode
_KINDS = {*JournalEntry.__subclasses__(), *TimedEntry.__subclasses__()} - {TimedEntry}
_decode = msgspec.msgpack.Decoder(reduce(or_, _KINDS)).decode


def encode(value: Any) -> bytes:
    """Encode an entry, a part of one, or a head."""
    if type(value) is StepCompleted and value.reading == "strict":
        # The most frequent entry leaves out the default of its last field.
        return _encode((value.__struct_config__.tag, *msgspec.structs.astuple(value)[:-1]))
    return _encode(value)


def decode(body: bytes) -> JournalEntry | None:
    """Decode an entry. Return None for one that this version does not know, so that readers can skip it."""
    try:
        entry: JournalEntry = _decode(body)
    except msgspec.ValidationError:
        return None
    return entry


def stored_of(entry: JournalEntry) -> Raw:
    """Return the value of an entry, or ``NOTHING`` if its kind has none."""
    return getattr(entry, "stored", NOTHING)


def with_stored(entry: JournalEntry, stored: Raw) -> JournalEntry:
    """Return a copy of the entry with another value."""
    return msgspec.structs.replace(entry, stored=stored)
