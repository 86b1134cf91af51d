"""Makes the replay of concurrent code deterministic, by restoring the recorded order of calls and outcomes.

A function may call B while A is open, as after ``asyncio.wait([a], timeout=1)`` has given up. On replay A's outcome
is there at once, so the function would take the other branch. Therefore such calls are recorded, each with the last
outcome that came before it. On replay an outcome is held back until the calls that came before it were made again.
A cancel beside other open calls counts as such a call, and the cancelled one waits until it is cancelled again.

The timers that led to them are on record too (see ``pace``), and fire as soon as it is their turn.

A call may never come again: the code has changed, or an error did not recur. It may also take its time, if it follows
a timer that is not on record. So a wait lasts while the function has a timer.
"""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from heapq import heapify, heappop, heappush
from itertools import count
from math import inf
from typing import Any, NamedTuple

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.extensions.tasks.execution.pace import TICKS_MAX, Pace, is_same_delay
from gossamer.mesh.extensions.tasks.execution.replay import Operation
from gossamer.mesh.extensions.tasks.execution.scheduler import Scheduler, Scope, Timer
from gossamer.mesh.extensions.tasks.journal.entries import Called, Cancelled, Cleared, JournalEntry, Paced, TimersPassed
from gossamer.mesh.extensions.tasks.journal.interface import TaskJournal
from gossamer.mesh.extensions.tasks.journal.operation_names import CANCEL
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.tasks import resolve_if_pending

POLL_S = 1.0  # how often a replay checks whether a recorded call can still come
POLL_MAX_S = 60.0  # the same in a long wait
IDLE_POLLS = 5  # it gives up after this many in a row have found nothing to wait for
AT_ONCE_MAX = 200  # outcomes in a row without a turn of the loop, so that a long replay does not block it
BRANCHES_MAX = 1000  # the number of branches whose last timer is remembered
CLEANUP_TIMERS_MAX = 8  # per branch
PASSED_MIN_MS = 1000  # a shorter timer outside of calls is not worth an entry
LOGGED_S = 60.0  # a longer wait is logged, since the task seems to hang meanwhile

log = escaping_logger("gossamer.tasks")


class ExpectedCall(NamedTuple):
    """A recorded call. ``after`` is the position of the last outcome before it, or 0. Later outcomes wait for it."""

    after: int
    name: str


class HeldOutcome(NamedTuple):
    """An outcome that waits for a call. ``number`` breaks ties in the heap, since futures cannot be compared."""

    position: int
    number: int
    released: asyncio.Future[None]


class ReplayDeadline:
    """Decides how long a replay waits, from the time ``began``, for the function to repeat a call or a cancel.

    In the recorded run that came ``after_s`` after an outcome, and ``age_s`` after the function's start.
    """

    def __init__(self, began: float, after_s: float, age_s: float) -> None:
        self.began = began
        # No timer that led to the call can be longer than the function had run by then.
        self.ends = began + max(after_s, age_s) + IDLE_POLLS * POLL_S
        self.is_logged = False
        self._after_s = after_s
        # It counts polls and not seconds, since time also passes while the process is frozen.
        self._idle_polls = 0

    def poll(self, now: float, last_outcome_at: float, next_event: float) -> float | None:
        """Return the seconds until the next poll, or None to give up. The function continues at ``next_event``."""
        is_past_all_timers = now >= self.ends - IDLE_POLLS * POLL_S
        is_due = now >= last_outcome_at + self._after_s
        continues_in_time = next_event <= self.ends
        # Always waiting until ``ends`` would stall an old task for days after a deploy that removed the call.
        if is_past_all_timers or (is_due and not continues_in_time):
            self._idle_polls += 1
            return POLL_S if self._idle_polls < IDLE_POLLS else None
        self._idle_polls = 0
        waited_s = now - self.began
        return max(POLL_S, min(waited_s / 10, POLL_MAX_S, self.ends - now))


class CallOrder:
    """Records and replays the order of the calls and timers of ``scope``. ``add`` writes an entry."""

    def __init__(self, journal: TaskJournal, add: Callable[[JournalEntry], object], scope: Scope) -> None:
        status = journal.status
        step = scope.step
        scope.listener = self
        self.scope = scope
        self._journal = journal
        self._add = add
        self._step = step
        self._loop = asyncio.get_running_loop()
        self.pace = Pace(step, scope.clock, status.timers.paces.get(step), partial(_has_ended, journal))

        # Timers.
        self._is_advancing = False
        self._just_fired: dict[int, None] = {}  # the times of the recorded timers to which the function still reacts
        self._cancelled_by: dict[Operation, tuple[int, ...]] = {}  # the same for calls that are slow to end
        # The times of the timers that may end each branch.
        self._last_timers: BoundedDict[asyncio.Task[Any], list[int]] = BoundedDict(BRANCHES_MAX)
        # The delays of timers outside of calls, as in ``TimersPassed``. The next try of a step waits for them again.
        self._new_passed: list[int] = []
        self._passed = {} if step else {after: list(delays) for after, delays in status.timers.passed.items()}

        # This run.
        self._last_outcome = ""  # the operation whose outcome the function saw last
        self._last_outcome_at = self._loop.time() - self._age_ms() / 1000
        self._open: dict[Operation, asyncio.Task[Any] | None] = {}  # each call with its branch
        self._alone: Called | None = None  # the only open call, while it is not recorded

        # The recorded calls that this run has not repeated yet.
        self._missing: dict[str, Called] = {}
        self._expected: list[ExpectedCall] = []  # a heap of them, from which ``holds`` drops the repeated ones
        for name, call in status.operations.calls.get(step, {}).items():
            # The outcome that led to this call was cleared, as by a retry. So the call need not come again.
            if call.after and call.after not in status.outcomes:
                continue
            position = status.outcomes[call.after].position if call.after else 0
            self._missing[name] = call
            self._expected.append(ExpectedCall(position, name))
        heapify(self._expected)

        # The outcomes that wait for them.
        self._held: list[HeldOutcome] = []  # a heap, in which cancelled waits remain
        self._waiters = 0
        self._numbers = count()
        self._timer: asyncio.TimerHandle | None = None
        self._polled_at = -inf
        self._next_event = inf  # when the function continues, as found at that time

    @property
    def has_one_call(self) -> bool:
        """Whether the function is in one call only."""
        return len(self._open) == 1

    def since_outcome_ms(self) -> int:
        """Return how long ago the function saw its last outcome, or began if it has seen none."""
        return round((self._loop.time() - self._last_outcome_at) * 1000)

    def _age_ms(self) -> int:
        return self.scope.clock.read(self._loop.time())

    def begin(self, operation: Operation, *, is_recorded: bool) -> None:
        """Note that the function calls ``operation``. Without ``is_recorded`` nothing is written."""
        name = operation.name
        after_ms = self.since_outcome_ms()
        is_expected = name in self._missing
        is_overlapping = bool(self._open)
        call = None if is_expected else Called(name, self._last_outcome, after_ms, self._age_ms(), self._step)
        self._open[operation] = asyncio.current_task()
        if is_expected:
            del self._missing[name]
            self._release()
        if is_recorded:
            # The call may follow from a timer.
            self._record_pace()
            if self._new_passed:
                self._add(TimersPassed(self._place(), self._new_passed))
        self._new_passed = []
        self.pace.begin(name, self._loop.time())
        self.advance()
        if not is_overlapping:
            # One call at a time has only one order, so it costs no entry unless another call joins it.
            self._alone = call
            return
        # Calls that overlap can end in any order, so a replay needs their order on record.
        overlapping = (self._alone, call)
        self._alone = None
        for entry in overlapping:
            if is_recorded and entry is not None and not self._is_in_journal(entry):
                self._add(entry)

    def _is_in_journal(self, call: Called) -> bool:
        recorded = self._journal.status.operations.calls.get(self._step, {}).get(call.operation)
        return recorded is not None and recorded.after == call.after

    def _record_pace(self) -> None:
        for entry in self.pace.entries():
            self._add(entry)

    def end(self, operation: Operation) -> None:
        """Note that the call is over, with or without an outcome."""
        self._open.pop(operation, None)
        self._cancelled_by.pop(operation, None)
        self.pace.end(operation.name, self._loop.time())
        self.advance()

    def cancel(self, operation: Operation, at_ms: int) -> Cancelled:
        """Record the timers so far, and return the entry for a call that the function cancels now."""
        # With no other call open, no outcome can overtake the cancel on replay.
        after = None if self.has_one_call else self._last_outcome
        timers = self._cancelled_by.get(operation, tuple(self._just_fired))
        entry = Cancelled(operation.name, self._age_ms(), at_ms, self.since_outcome_ms(), after, self._step, timers)
        self._record_pace()
        return entry

    def saw(self, operation: Operation) -> None:
        """Note that the function gets the outcome of ``operation``."""
        self._last_outcome = operation.name
        self._last_outcome_at = self._loop.time()
        self.pace.saw(operation.name, self._last_outcome_at)

    def has_won_race(self, operation: str) -> bool:
        """Return whether ``operation`` has an outcome, and a call that was open then has a later one."""
        status = self._journal.status
        calls = status.operations.calls.get(self._step, {})
        if operation not in calls or operation not in status.outcomes:
            return False

        def position(name: str) -> int:
            return status.outcomes[name].position if name in status.outcomes else 0

        return any(position(call.after) < position(operation) < position(name) for name, call in calls.items())

    # -- timers ------------------------------------------------------------------------------------------------------

    def on_timer_started(self) -> None:
        self.advance()

    def on_timer_fired(self, timer: Timer) -> None:
        if not self._open and not self._step and timer.start.delay_ms >= PASSED_MIN_MS:
            self._note_passed(timer)
        at_ms = self.pace.fired(timer.start, timer.branch, self._loop.time())
        if at_ms is not None:
            if not self._just_fired:
                self.scope.scheduler.when_idle(self._after_timers)
            self._just_fired[at_ms] = None
        if timer.branch is not None:
            earlier = self._last_timers.pop(timer.branch, [])
            # A sleep in a ``finally`` block must not hide the timeout that has led there.
            times = earlier if timer.is_cleanup else []
            if at_ms is not None and len(times) < CLEANUP_TIMERS_MAX:
                times.append(at_ms)
            if times:
                self._last_timers[timer.branch] = times
        self.advance()

    def _after_timers(self) -> None:
        for operation, branch in self._open.items():
            if branch is not None and branch.cancelling():
                self._cancelled_by.setdefault(operation, tuple(self._just_fired))
        self._just_fired.clear()

    def next_timer(self) -> Timer | None:
        """Return the timer that has to fire before the next outcome, if there is one."""
        return self.pace.next_timer(self.scope.timers) or self._passed_timer()

    def _place(self) -> str:
        """Return the ``after`` of a ``TimersPassed``."""
        status = self._journal.status
        outcome = status.outcomes.get(self._last_outcome)
        return self._last_outcome if outcome is not None and outcome.position > status.checkpoint.position else ""

    def _passed_timer(self) -> Timer | None:
        """Return the pending timer that has fired at this place in an earlier run."""
        delays = self._passed.get(self._place())
        if self._open or not delays:
            return None
        timers = [timer for timer in self.scope.timers() if timer.start.delay_ms >= PASSED_MIN_MS]
        sleeps = [timer for timer in timers if getattr(timer.callback, "__module__", "") == "asyncio.futures"]
        same = (timer for timer in timers if is_same_delay(timer.start.delay_ms, delays[0]))
        # A pause with jitter has another delay in each run.
        return next(same, sleeps[0] if len(sleeps) == 1 else None)

    def _note_passed(self, timer: Timer) -> None:
        if delays := self._passed.get(self._place()):
            del delays[0]
        elif len(self._new_passed) < TICKS_MAX:
            self._new_passed.append(timer.start.delay_ms)

    def on_checkpoint(self) -> None:
        """Note that a replay skips all that came before."""
        self.pace.checkpoint()
        self._new_passed = []
        self._passed.clear()

    def advance(self) -> None:
        """Fire the ``next_timer`` when the function is idle."""
        if (self.pace.is_replaying or self._passed.get(self._place())) and not self._is_advancing:
            self._is_advancing = True
            self.scope.scheduler.when_idle(self._advance)

    def _advance(self) -> None:
        self._is_advancing = False
        timer = self.next_timer()
        if timer is not None:
            self.scope.fire_early(timer)

    def clear_timeout(self, errors: list[BaseException]) -> None:
        """Clear the last timer of each branch that has raised one of ``errors``, which end the function.

        It has limited work outside of steps. If it fired at once in the next run, that work could never succeed.
        """

        def has_raised(branch: asyncio.Task[Any]) -> bool:
            if not branch.done() or branch.cancelled():
                return branch is asyncio.current_task()
            return any(branch.exception() is error for error in errors)

        cleared = [at_ms for branch, times in self._last_timers.items() if has_raised(branch) for at_ms in times]
        if cleared:
            self._record_pace()
            self._add(Paced(self._step, calls={}, timers=[], fired=[], cleared=cleared))

    # -- outcomes that wait for a call -------------------------------------------------------------------------------

    def holds(self, position: float) -> bool:
        """Return whether the outcome at ``position`` has to wait for a call."""
        expected = self._expected
        while expected and expected[0].name not in self._missing:
            heappop(expected)
        return bool(expected) and expected[0].after < position

    async def wait(self, position: int) -> None:
        """Return when the calls before the outcome at ``position`` were repeated, or are no longer expected."""
        released: asyncio.Future[None] = self._loop.create_future()
        heappush(self._held, HeldOutcome(position, next(self._numbers), released))
        self._waiters += 1
        if self._timer is None:
            self._timer = self._loop.call_later(POLL_S, self._watch, None, None)
        try:
            await released
        finally:
            self._waiters -= 1
            if not self._waiters and self._timer is not None:
                self._timer.cancel()
                self._timer = None

    def _watch(self, awaited: Called | None, deadline: ReplayDeadline | None) -> None:
        """Give up if the first expected call is overdue. The arguments are those of the last poll."""
        self._timer = None
        if not self._held or not self.holds(self._held[0].position):
            return
        call = self._missing[self._expected[0].name]
        if call is not awaited or deadline is None:
            deadline = self._deadline_for(call)
        verb, operation = _verb_and_operation(call.operation)
        seconds = self._poll(deadline, verb, operation)
        if seconds is None:
            self.give_up()
        else:
            self._timer = self._loop.call_later(seconds, self._watch, call, deadline)

    def give_up(self) -> None:
        """Stop expecting the recorded calls, since the function has taken another path."""
        if self.holds(inf):
            verb, operation = _verb_and_operation(self._expected[0].name)
            log.warning(
                "the task %s did not %s %.200r again on replay: its code has changed, or it may take another path",
                self._journal.status.id,
                verb,
                operation,
            )
        # Without this entry each later replay would wait for the old path again.
        self._add(Cleared(self._step, "calls"))
        self.release_all()

    def release_all(self) -> None:
        """Stop holding outcomes back in this run."""
        self._missing.clear()
        self.pace.forget()
        self._passed.clear()
        self._release()

    def _release(self) -> None:
        while self._held and not self.holds(self._held[0].position):
            held = heappop(self._held)
            resolve_if_pending(held.released)

    # -- calls that wait for a cancel --------------------------------------------------------------------------------

    async def wait_for_cancel(self, cancelled: Cancelled) -> None:
        """Wait for the function to cancel this call again. This returns only if it does not."""
        deadline = self._deadline_for(cancelled)
        seconds: float | None = POLL_S
        while seconds is not None:
            await asyncio.sleep(seconds)
            seconds = self._poll(deadline, "cancel", cancelled.operation)
        self.pass_cancel(cancelled.operation)

    def pass_cancel(self, operation: str) -> None:
        """Release the outcomes that wait for the cancel of ``operation``."""
        if self._missing.pop(CANCEL + operation, None):
            self._release()

    # -- how long both wait ------------------------------------------------------------------------------------------

    def _deadline_for(self, entry: Called | Cancelled) -> ReplayDeadline:
        return ReplayDeadline(self._loop.time(), entry.after_ms / 1000, entry.age_ms / 1000)

    def _poll(self, deadline: ReplayDeadline, verb: str, operation: str) -> float | None:
        """Return the seconds until the next poll, or None if the call or cancel is no longer expected."""
        now = self._loop.time()
        status = self._journal.status
        # Thousands of calls may wait at once, so they share one search through the timers.
        if now - self._polled_at >= POLL_S / 2:
            self._polled_at = now
            has_outcome_coming = any(call.name in status.outcomes and not call.is_held_back for call in self._open)
            self._next_event = 0.0 if has_outcome_coming else self.scope.next_timer()
        if not deadline.is_logged and now - deadline.began >= LOGGED_S:
            deadline.is_logged = True
            text = "the replay of the task %s waits for the function to %s %.200r again, for at most another %.0f s"
            log.warning(text, status.id, verb, operation, deadline.ends - now)
        return deadline.poll(now, self._last_outcome_at, self._next_event)


def _has_ended(journal: TaskJournal, operation: str) -> bool:
    return operation in journal.status.outcomes or operation in journal.status.operations.cancelled


def _verb_and_operation(name: str) -> tuple[str, str]:
    """Split the name of an expected call into what the function has to do, and with which operation."""
    if name.startswith(CANCEL):
        return "cancel", name.removeprefix(CANCEL)
    return "call", name


@dataclass(slots=True, order=True)
class Ticket:
    """An outcome's entry in a ``Sequencer``. ``turn`` is None until it is ready, and done once it passed or left."""

    position: int
    turn: asyncio.Future[None] | None = field(default=None, compare=False)
    branch: object = field(default=None, compare=False)
    stays: bool = field(default=False, compare=False)  # at the front, when its turn comes
    has_left: bool = field(default=False, compare=False)

    @property
    def is_void(self) -> bool:
        """Whether its holder has left, or was cancelled while it waited."""
        return self.has_left or (self.turn is not None and self.turn.done())


class Sequencer:
    """Delivers outcomes to the function one at a time, each after the function has reacted to the previous one.

    On replay all outcomes are there at once. A function that waits for the first of several must still see the one
    that came first. ``recorded`` has the positions of the outcomes that are in the journal already.
    """

    def __init__(self, scheduler: Scheduler, recorded: Iterable[int]) -> None:
        self._scheduler = scheduler
        self._ahead = sorted(recorded, reverse=True)  # recorded positions that are still to come, the next one last
        self._line: list[Ticket] = []  # a heap
        self._reacting: object = None  # the branch that passed last, while it may still be reacting
        self._is_waiting = False  # for the function to become idle
        self._passed_in_a_row = 0

    def join(self, position: int) -> Ticket:
        """Make later outcomes wait for this one, also while its value is loaded. The caller has to ``leave``."""
        ticket = Ticket(position)
        heappush(self._line, ticket)
        return ticket

    def leave(self, ticket: Ticket) -> None:
        """Give up the place of ``ticket``, unless it has passed."""
        if not ticket.has_left:
            ticket.has_left = True
            self._wake_when_idle()

    def react(self, branch: object) -> None:
        """Make other outcomes wait until ``branch`` has reacted to an outcome or a cancel."""
        self._reacting = branch
        self._wake_when_idle()

    async def reach_front(self, ticket: Ticket) -> None:
        """Return when ``ticket`` would pass. It stays in line."""
        ticket.stays = True
        await self._request_turn(ticket)

    async def enter(self, ticket: Ticket, branch: object, *, is_alone: bool) -> None:
        """Return when it is the turn of ``ticket``.

        ``branch`` is the asyncio task that waits, or None for a thread. ``is_alone`` means that no other call is open.
        """
        ticket.branch = branch
        # An earlier outcome may not be in line yet: on replay because its call is still to come, and otherwise because
        # both were written together and this branch woke up first.
        is_next = ticket.position == self._ahead[-1] if self._ahead else is_alone
        # A branch that is back for its next outcome has reacted. So a sequential function need not wait.
        has_reacted = self._reacting in (None, branch)
        if is_next and len(self._line) == 1 and has_reacted and self._passed_in_a_row < AT_ONCE_MAX:
            self._pass(self._line.pop())
        else:
            await self._request_turn(ticket)

    def _request_turn(self, ticket: Ticket) -> asyncio.Future[None]:
        ticket.turn = asyncio.get_running_loop().create_future()
        self._wake_when_idle()
        return ticket.turn

    def _pass(self, ticket: Ticket) -> None:
        # Some recorded outcomes never pass, such as those inside a step that is replayed as a whole.
        while self._ahead and self._ahead[-1] <= ticket.position:
            self._ahead.pop()
        ticket.has_left = True
        self._passed_in_a_row += 1
        self.react(ticket.branch)

    def _wake_when_idle(self) -> None:
        if not self._is_waiting:
            self._is_waiting = True
            self._scheduler.when_idle(self._on_idle)

    def _on_idle(self) -> None:
        self._is_waiting = False
        self._passed_in_a_row = 0
        self._reacting = None
        self._wake_first()

    def _wake_first(self) -> None:
        line = self._line
        while line and line[0].is_void:
            heappop(line)
        if not line:
            return
        first = line[0]
        if first.turn is None:
            # Its holder is not ready, and none may overtake it. This is called again when it enters or leaves.
            return
        first.turn.set_result(None)
        if first.stays:
            first.turn = None
            first.stays = False
        else:
            self._pass(heappop(line))
