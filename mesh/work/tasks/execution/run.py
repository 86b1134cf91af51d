"""Runs one task on the node that owns it: takes it over, makes its attempts, and writes its end."""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Awaitable, Sequence
from functools import lru_cache
from typing import TYPE_CHECKING, Any, TypeVar

from msgspec import Raw
from msgspec.structs import replace

from mesh.audit.extension import AuditExtension
from mesh.base.errors import Closed
from mesh.base.loggers import escaping_logger
from mesh.base.values.plain import SCALARS
from mesh.core.extension import Context
from mesh.core.function_threads import HERE
from mesh.core.node import CoreNode
from mesh.messaging.content.part import is_parts
from mesh.storage.errors import KeepersUnreachable, UnknownRecord
from mesh.work.agents.parameters import ArgumentsRefused
from mesh.work.agents.task_function import TaskFunction, choose
from mesh.work.tasks.execution.attempt import CATCH_UP_S, CLEANUP_S, SLOW_WRITE_S, Attempt
from mesh.work.tasks.execution.children import Children
from mesh.work.tasks.execution.context import TaskContext
from mesh.work.tasks.execution.ownership import Ownership
from mesh.work.tasks.execution.replay import STEP_CHARS_MAX
from mesh.work.tasks.execution.tracebacks import log_fields, traceback_of
from mesh.work.tasks.journal import failures, values
from mesh.work.tasks.journal.audit_entries import audit_end
from mesh.work.tasks.journal.end_log import log_end
from mesh.work.tasks.journal.entries import (
    NOTHING,
    AnyEntry,
    AttemptFailed,
    Ended,
    Filled,
    Released,
    Started,
    StateChanged,
    StepFailed,
    large_of,
)
from mesh.work.tasks.journal.errors import Fatal, Uncertain, UnfitValue
from mesh.work.tasks.journal.spans import task_span
from mesh.work.tasks.journal.status import Status
from mesh.work.tasks.journal.submission import encoded
from mesh.work.tasks.journal.wire import Offer
from mesh.work.tasks.scheduling.decisions import canceled

if TYPE_CHECKING:
    from mesh.work.tasks.engine import Engine

WATCH_AFTER_S = 0.05  # a task that runs longer listens for commands
OTHER_CODE_MS, OTHER_CODE_MAX_MS = 30_000, 3_600_000  # until it is offered again if the code does not fit it; doubled
AGAIN_S = 1.0
NAMES_SHOWN = 5
REJECTED_WITHIN_MS = 30_000  # a task that has waited longer may have been valid for the code of its time

T = TypeVar("T")

log = escaping_logger("gossamer.tasks")


@lru_cache(256)
def _warn_of_result(task: str, reason: str) -> None:
    log.warning("the result of the task %r is changed or refused if it is read as its return type: %s", task, reason)


class Run:
    """``functions``: the versions that this agent has of the task. ``me``: this node's id as text."""

    def __init__(
        self,
        node: CoreNode,
        context: Context,
        engine: Engine,
        own: Ownership,
        functions: Sequence[TaskFunction],
        offer: Offer,
        me: str,
    ) -> None:
        self._node, self._context, self._functions, self.offer, self._me = node, context, functions, offer, me
        self._engine = engine
        self.metrics = engine.metrics.functions.of(offer.namespace, offer.name)  # an agent here has that name
        self._children: Children | None = None
        self.own, self._journal = own, own.journal
        self.attempt: Attempt | None = None
        self._task: asyncio.Task[Any] | None = None
        self._watching: asyncio.TimerHandle | None = None
        self._bug: Exception | None = None
        self._is_cut_off = False
        self._owes_cleanup = False  # the last attempt timed out, and the steps in its ``finally`` blocks did not run

    @property
    def status(self) -> Status:
        return self._journal.status

    def children(self) -> Children:
        """Created at first use."""
        if self._children is None:
            self._children = Children(self._engine, self._context, self.own)
        return self._children

    async def go(self, *, is_granted: bool, is_own_offer: bool) -> None:
        """Own the task until it ends or moves. ``is_granted``: the journal is new, and needs no claim."""
        HERE.set(self._node)
        journal, self._task = self._journal, asyncio.current_task()
        journal.on_update, journal.on_conflict, journal.on_lost = self.update, self._on_conflict, self._on_lost
        try:
            if is_granted or await self._open():
                with task_span(self._context.spans, journal):
                    await self._own(must_record_start=not is_granted or is_own_offer)
            else:
                await self._unhurried(journal.update_head())
        except (UnknownRecord, Closed):
            pass
        except asyncio.CancelledError:
            if not journal.is_lost:
                raise
        except Exception as bug:  # noqa: BLE001 - the task fails with it
            self._bug = bug
        finally:
            journal.close()
            if self._children is not None:
                self._children.close()
            self.own.give_slot()
            if self._watching is not None:
                self._watching.cancel()

    @property
    def bug(self) -> Exception | None:
        """An internal error that has ended the run."""
        return self._bug

    async def _open(self) -> bool:
        """Read the journal; whether this node should take the task over."""
        while True:
            try:
                await self._unhurried(self._journal.open())
                break
            except KeepersUnreachable:
                self.own.give_slot()
                if await self.own.wait(lambda: self.own.is_leaving, AGAIN_S):
                    return False
        status = self.status
        is_taken = status.epoch[0] >= self.offer.epoch and status.epoch[1] != self._me and not status.left
        return not status.is_over and (not is_taken or status.is_retried)

    async def _own(self, *, must_record_start: bool) -> None:
        own, journal, cause = self.own, self._journal, self.offer.cause
        version = self.status.version
        function = choose(self._functions, version or None, has_started=self.status.starts > 0 or version == "")
        if function is None:
            return
        journal.is_exclusive = function.exclusive
        try:
            given = arguments = await self._load(self.status.filled.get("", self.status.task.stored))
            if function.parameters.has_structures:
                given = b"\x80" if given == bytes(NOTHING) else given  # no arguments are an empty dict
                arguments = values.with_defaults(given, lambda raw: function.parameters.build(values.decode(raw)))
            else:
                function.parameters.read(values.decode(arguments), None)
        except (ArgumentsRefused, values.ValueUnfit, Fatal) as wrong:
            await self._finish(self._refuse(wrong, function))
            return
        if cause in ("closed", "lost"):  # the task may have caused that, and may end this process too
            await journal.replace_dead_keepers()
        own.epoch = self.status.epoch[0] + 1
        started = Started(self._context.now_ms(), cause, function.version, own.epoch, self._me, function.offer.keep_ms)
        if must_record_start or function.exclusive:
            self._watch_after(SLOW_WRITE_S)  # until then the write itself shows what others have written
            await self._unhurried(journal.write(started))
            self._watch_after(WATCH_AFTER_S)
            await self._unhurried(own.preload())
        else:
            journal.add(started)
            self._watch_after(WATCH_AFTER_S)
        if arguments is not given:
            await self._unhurried(journal.write(Filled("", Raw(arguments))))
        if self.status.child_records:
            self.children().watch_all()
        while isinstance(entry := await self._attempt(function, arguments), AttemptFailed):
            if (last := await self._back_off(entry)) is not None:
                await self._finish(last)
                return
        await self._finish(entry)

    def _watch_after(self, seconds: float) -> None:
        if self._watching is not None:
            self._watching.cancel()
        self._watching = asyncio.get_running_loop().call_later(seconds, self._journal.watch)

    async def _load(self, stored: Raw) -> bytes:
        return bytes(stored) if large_of(stored) is None else await self._unhurried(self.own.load(stored))

    async def _unhurried(self, work: Awaitable[T]) -> T:
        """Wait for the keepers, without the slot if that takes long."""
        timer = asyncio.get_running_loop().call_later(SLOW_WRITE_S, self.own.give_slot)
        try:
            return await work
        finally:
            timer.cancel()

    async def _finish(self, entry: AnyEntry) -> None:
        """Write the last entry. Until a majority has it, this node may have to write it again."""
        self.own.flush_reports()
        if self._children is not None or self.status.attached:
            if isinstance(entry, Ended):
                self.own.give_slot()
                await self.children().cancel_open()
            self.children().close()
        if isinstance(entry, Released):
            entry = replace(entry, at_ms=self._context.now_ms())
        if self._watching is not None:
            self._watching.cancel()  # this write shows what others have written
        if isinstance(entry, Ended) and entry.state == "failed":  # another node counts ``keep`` from this time
            entry = replace(entry, at_ms=await self.own.clock.now_ms())
        try:
            written = self._journal.write(entry, decision=True)
        except UnfitValue as wrong:
            entry = self._failed(wrong)
            written = self._journal.write(entry, decision=True)
        await self._unhurried(written)
        if isinstance(entry, Ended):
            self.metrics.ends[entry.state] += 1
            audit_end(AuditExtension.of(self._context.node), self.status, entry)
            if not entry.traceback:  # else ``_judge`` has logged it
                log_end(self.status, entry)

    # -- attempts ----------------------------------------------------------------------------------------------------

    async def _attempt(self, function: TaskFunction, arguments: bytes) -> AttemptFailed | Ended | Released:
        """Call the function once, and return what that means for the task."""
        own, stored = self.own, self.status.checkpoint
        try:
            restored = None if stored is None else values.decode(await self._load(stored))
        except Fatal as gone:
            return self._failed(gone)
        own.request_slot()
        await own.wait_for_slot(lambda: own.is_leaving or self.status.request.do == "cancel")
        if own.is_leaving and self.status.request.do != "cancel":
            return Released("its node takes no tasks")
        own.request_slot(force=True)
        attempt = self.attempt = Attempt(own, function.timeout, function.stalled, retries=function.retries)
        context = TaskContext(attempt, self.children, restored)
        began = self._context.clock()
        try:
            main = await attempt.run(function.call, function.parameters.read(values.decode(arguments), context))
        finally:
            self.metrics.processing_time.observe(self._context.clock() - began)
            self.attempt = None
            own.notify()
        if attempt.why == "fenced" or self._journal.is_lost:
            raise asyncio.CancelledError
        return self._judge(function, attempt, main)

    def _canceled(self, attempt: Attempt, note: str = "") -> Ended:
        status = self.status
        failed = (status.outcomes[each].entry for each in status.begun & status.outcomes.keys())
        uncertain = {
            it.name for it in failed if isinstance(it, StepFailed) and it.failure.text.startswith("Uncertain:")
        }
        notes = [f"the `once` {each!r:.200} may have had its effect" for each in sorted(attempt.unsure | uncertain)]
        return canceled(
            status.request.by, self._context.now_ms(), "; ".join(filter(None, [note, *notes][:NAMES_SHOWN]))
        )

    def _check_result(self, function: TaskFunction, result: Any) -> None:
        """Only a warning: the work is done, and a reader without the type gets the plain form."""
        if type(result) not in SCALARS and (wanted := values.result_type(function.call)) is not Any:
            try:
                values.encode(result, wanted)
            except values.ValueUnfit as wrong:
                _warn_of_result(function.name, str(wrong))

    def _judge(
        self, function: TaskFunction, attempt: Attempt, main: asyncio.Task[Any]
    ) -> AttemptFailed | Ended | Released:
        now_ms, request = self._context.now_ms(), self.status.request
        if attempt.why == "canceled":
            return self._canceled(attempt, _cleanup_note(attempt))
        if attempt.unfit:
            return self._wait_for_other_code(attempt.unfit)
        if attempt.why == "moved":
            why = "its node takes no tasks" if self.own.is_leaving else "it is replayed, since it was held up"
            return Released("its node lost the majority" if self._is_cut_off else why)
        error: BaseException | None = attempt.too_long or attempt.error
        if error is None:
            error = asyncio.CancelledError("it cancelled itself") if main.cancelled() else main.exception()
        if error is None:
            error = attempt.forgotten.error()
        if error is None:
            try:
                stored = Raw(encoded(main.result(), "the result of the task"))
                self._check_result(function, main.result())
                return Ended("completed", now_ms, stored, is_parts=is_parts(main.result()))
            except UnfitValue as wrong:
                error = wrong
        self._owes_cleanup = attempt.why == "timeout" and self.status.tries < function.retries
        if request.do == "cancel" and not self._owes_cleanup:
            return self._canceled(attempt)
        jitter, trace = self._context.rng("tasks").random(), traceback_of(error)
        verdict = attempt.errors.judge(
            error, self.status, retries=function.retries, now_ms=now_ms, jitter=jitter, trace=trace
        )
        if not verdict.step and attempt.too_long is not None:
            verdict = replace(verdict, step=attempt.running_step[:STEP_CHARS_MAX])
        if isinstance(verdict, Ended) and attempt.why == "timeout" and (note := _cleanup_note(attempt)):
            verdict = replace(verdict, error=f"{verdict.error}; {note}")
        log.warning(
            "%s %s (%s) failed%s%s: %.300r\n%s",
            "the task" if isinstance(verdict, Ended) else "an attempt of the task",
            self.status.id,
            function.name,
            f" in {verdict.step!r}" if verdict.step else "",
            _place(error),
            verdict.error,
            trace.rstrip(),
            extra=log_fields(error, verdict.error, trace.rstrip()),
        )
        return verdict

    async def _back_off(self, failed: AttemptFailed) -> Ended | Released | None:
        """Wait for the next attempt; what to write instead, if there is to be none here."""
        own = self.own
        own.flush_reports()
        await self._unhurried(self._journal.write(failed))
        self.metrics.retries += 1
        own.give_slot()

        def is_wanted() -> bool:
            return own.is_leaving or self.status.request.do == "cancel"

        await own.wait(is_wanted, (failed.next_ms - failed.at_ms) / 1000)
        await own.wait(lambda: is_wanted() or not own.threads, CLEANUP_S)
        if self.status.request.do == "cancel" and not self._owes_cleanup:
            return canceled(self.status.request.by, self._context.now_ms())
        if own.is_leaving:
            return Released("its node takes no tasks")
        self._journal.add(StateChanged("processing"))
        return None

    def _refuse(self, wrong: Exception, function: TaskFunction) -> Ended | Released:
        """Arguments that the function does not take mean a wrong submission, or other code than it began with."""
        if isinstance(wrong, Fatal):
            return self._failed(wrong)
        status, now_ms = self.status, self._context.now_ms()
        if not status.starts:
            error, keep_ms = failures.describe(wrong).text.partition(": ")[2], function.offer.keep_ms
            if status.task.start_ms is None and not status.retries and now_ms - status.task.at_ms < REJECTED_WITHIN_MS:
                return Ended("rejected", now_ms, error=error, keep_ms=keep_ms)
            error = f"the code here does not take its arguments: {error}. Deploy code that does"
            return Ended("failed", now_ms, error=error, keep_ms=keep_ms)
        return self._wait_for_other_code(f"the code here takes other arguments than it has: {wrong}")

    def _wait_for_other_code(self, why: str) -> Released:
        delay_ms = min(OTHER_CODE_MS << min(self.status.releases, 10), OTHER_CODE_MAX_MS)
        why = why.encode(errors="replace").decode()[:3000]
        log.warning("the task %s waits for a node with other code: %s", self.status.id, why)
        return Released(why, self._context.now_ms() + delay_ms, delay_ms)

    def _failed(self, error: Exception) -> Ended:
        return Ended("failed", self._context.now_ms(), error=failures.describe(error).text)

    # -- from outside ------------------------------------------------------------------------------------------------

    def update(self) -> None:
        """Commands have come, or members have changed."""
        if self._journal.is_exclusive and self.attempt is not None and self._journal.lacks_majority():
            self._is_cut_off = self.own.must_stop = True
        if self.attempt is not None:
            self.attempt.update()
        self.own.notify()

    def on_keeper_down(self) -> None:
        """Let a majority hold a later line than any that the keeper may continue alone, so that this owner stays."""
        if self.attempt is not None and self.own.has_slot and not self._journal.lacks_majority():
            self._journal.write(None)

    def is_idle(self) -> bool:
        """Whether its function is not running."""
        return self.attempt is None

    def leave(self) -> None:
        """Release the task at its next safe point."""
        self.own.is_leaving = True
        self.update()

    def abort(self) -> None:
        """Release the task now."""
        self.leave()
        if self.attempt is not None:
            self.attempt.interrupt("moved")

    def _on_conflict(self) -> None:
        if self.attempt is not None:
            self._is_cut_off = True
            self.attempt.interrupt("moved")
        else:
            self._journal.release(Released("its node lost the majority"))

    def _on_lost(self, wrong: Exception | None) -> None:
        """Another node owns the task, or it no longer exists."""
        if wrong is not None and not isinstance(wrong, UnknownRecord | Closed):
            self._bug = wrong
        if self.attempt is not None and not self.attempt.is_closed:
            self.attempt.interrupt("fenced")
        elif self._task is not None:
            self._task.cancel()


def _cleanup_note(attempt: Attempt) -> str:
    """What went wrong with the clean-up of an attempt, or ""."""
    if attempt.left_out:
        return f"left out: {', '.join(map(repr, attempt.left_out[:NAMES_SHOWN]))[:1000]}"
    if isinstance(attempt.error, Uncertain):  # its text recommends ``resolve``, which a canceled task refuses
        return f"its clean-up failed in {attempt.error.step!r:.200}"
    if attempt.error is not None:
        return f"its clean-up failed: {failures.describe(attempt.error).text}"
    if attempt.unreached and attempt.is_standing:
        return "a part of its clean-up may not have run: a replay enters no unfinished step, and stopped before one"
    if attempt.unreached:
        return f"its clean-up may not have run: a replay did not reach where it stood in {CATCH_UP_S:g} s"
    if attempt.is_out_of_time:
        return f"its clean-up did not end within {CLEANUP_S:g} s"
    return f"its clean-up was cut short in {attempt.cut_short!r:.200}" if attempt.cut_short else ""


def _place(error: BaseException) -> str:
    """The innermost line of the application that ``error`` passed; a library's if it passed none."""
    frames = [
        (frame.f_code.co_filename, line)
        for frame, line in traceback.walk_tb(error.__traceback__)
        if frame.f_globals.get("__name__", "").partition(".")[0] not in ("mesh", "sim", "asyncio")
    ]
    own = [each for each in frames if "site-packages" not in each[0]] or frames
    return " at {}:{}".format(*own[-1]) if own else ""
