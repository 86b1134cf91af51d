"""Runs one agent on a node: answers its calls, repeats its loops, and reports whether it is ready."""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from contextlib import aclosing
from functools import partial
from typing import Any, Literal

import msgspec

from gossamer.crdt.typed.plain import plain
from gossamer.mesh.base.durations import CALL_S, ONCE_CALL_S, DefaultLimit
from gossamer.mesh.base.error_texts import leaves
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.rate_limits import RateLimits
from gossamer.mesh.base.retry_hints import rate_limit_s
from gossamer.mesh.base.tracebacks import WANTS_TRACEBACK
from gossamer.mesh.core import function_threads as threads
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.function_threads import HERE
from gossamer.mesh.extensions.agents.agent import Agent, Function, Hook, Loop
from gossamer.mesh.extensions.agents.call import Answered, Call, NotRun, Observers
from gossamer.mesh.extensions.agents.errors import RetryAfter
from gossamer.mesh.extensions.agents.hooks import call_hook
from gossamer.mesh.extensions.agents.job_activity import Job, JobActivity
from gossamer.mesh.extensions.agents.large_values import as_message, fetch_arguments, send_result, within_limit
from gossamer.mesh.extensions.agents.load_balancer import LIMIT_USUAL
from gossamer.mesh.extensions.agents.metrics import CallMetrics
from gossamer.mesh.extensions.agents.open_calls import OpenCalls
from gossamer.mesh.extensions.agents.parameters import ArgumentsRefused
from gossamer.mesh.extensions.agents.records import AgentEntry, may_call
from gossamer.mesh.extensions.agents.reserved_slots import RESERVED_S
from gossamer.mesh.extensions.agents.results import marked
from gossamer.mesh.extensions.agents.waiting import CURRENT_TRY, HOLDER, SERVES_STEP
from gossamer.mesh.extensions.agents.wire import (
    FULL,
    INVALID,
    OK,
    RETRY_AFTER,
    SENT,
    Answer,
    Ask,
    as_body,
    handler_name,
)
from gossamer.mesh.messaging.content.received import Declined, Encoded, Request
from gossamer.mesh.messaging.content.spans import ACTIVE
from gossamer.transport.backoff import Backoff
from gossamer.transport.codec import encode_value
from gossamer.transport.errors import ValueRefused
from gossamer.transport.identity import NodeId

READY_EVERY_S = 5.0  # how often an agent is asked whether it is ready
LOOP_WAIT_MAX_S = 60.0  # the longest delay before a failing loop runs again
START_WAIT_S = 5.0  # calls wait at most this long for a plain `on_start` function or first check; a guess

log = escaping_logger("gossamer.agents")


class Runner:
    """Runs one agent on one node.

    ``changed`` is called when its entry in the directory needs an update. ``agents_of`` lists the agents of a caller's
    node.
    """

    def __init__(
        self,
        context: Context,
        agent: Agent,
        changed: Callable[[], None],
        agents_of: Callable[[NodeId], list[AgentEntry]],
        calls: OpenCalls,
        on_answered: Observers,
    ) -> None:
        self._node, self._clock, self._calls, self._on_answered = context.node, context.clock, calls, on_answered
        self._context = context
        self.agent, self._changed, self._agents_of = agent, changed, agents_of
        self._guard, self._require_inside = context.rights.guard, context.rights.require_still_inside
        self.state: Literal["active", "draining", "maintenance"] = "active"
        self._is_warm, self._is_healthy = not agent.warmups, True
        self.running = 0  # calls in progress
        self._running: Counter[str] = Counter()  # by function
        self.jobs = JobActivity(context.clock)
        self.rate_limits = RateLimits(self.offer_slots)
        self._reserved_until: dict[str, float] = {}  # by the function for which a starved caller waits
        self._above_usual: set[str] = set()  # functions whose own limit exceeds the one that the others share
        self.on_free_slot: list[Callable[[], None]] = []  # one for each task function
        self._idle = asyncio.Event()
        self._idle.set()
        self._started = asyncio.Event()  # the plain `on_start` functions and the first plain checks have run
        if all(hook.is_async for hook in (*agent.starts, *agent.checks)):
            self._started.set()
        self._start_ended = asyncio.Event()  # it is complete, or a hook has failed
        self._start_error: str | None = None
        self._rng = context.rng("backoff")

    def entry(self) -> AgentEntry:
        is_ready = self._is_warm and self._is_healthy and not self.agent.problem
        return msgspec.structs.replace(self.agent.entry(), state=self.state, is_ready=is_ready)

    @property
    def has_warmed_up(self) -> bool:
        """Whether the hooks that its first call waits for have run."""
        return self._is_warm and self._started.is_set()

    @property
    def is_available(self) -> bool:
        """Whether it accepts calls and tasks, as far as it has slots."""
        is_ready = self.has_warmed_up and self._is_healthy
        return is_ready and self.state == "active" and not self.agent.problem

    # -- slots, which calls and tasks share ----------------------------------------------------------------------------

    def free_slots(self, name: str, limit: int | None, usual: int) -> int:
        """Return how many tasks ``name`` may start now. ``usual`` is the limit if neither it nor the agent has one."""
        if not self.is_available:
            return 0
        if self.agent.max_concurrency is not None:
            free = self.agent.max_concurrency - self.running
        elif limit is not None and limit > usual:
            self._above_usual.add(name)
            free = limit
        else:
            free = usual - self.running + sum(self._running[other] for other in self._above_usual)
        return max(0, free if limit is None else min(free, limit - self._running[name]))

    def load(self) -> Iterator[tuple[str, tuple[int, int]]]:
        """Yield the running calls and the free slots of each function that is offered."""
        for each in self.agent.functions.values():
            if each.offer is not None:
                name = handler_name(self.agent.namespace, self.agent.name, each.name)
                free = 0 if self.rate_limits.left_s(each.name) else self.free_slots(each.name, each.limit, LIMIT_USUAL)
                yield name, (self._running[each.name], free)

    def occupy(self, name: str) -> None:
        self.running += 1
        self._running[name] += 1
        self._idle.clear()

    def release(self, name: str) -> None:
        self.running -= 1
        self._running[name] -= 1
        if not self.running:
            self._idle.set()
        self.offer_slots()

    def offer_slots(self) -> None:
        """Let waiting tasks take the free slots. All functions share the limit, so any of them may have one now."""
        for offer in self.on_free_slot:
            offer()

    # -- calls -------------------------------------------------------------------------------------------------------

    def handler(self, function: Function, metrics: CallMetrics) -> Callable[[Request[Any]], Any]:
        return partial(self._stream if function.is_stream else self._answer, function, metrics)

    async def _refusal(self, function: Function, sender: NodeId, ask: Ask) -> str | None:
        """Return the reason to refuse a call now, or None."""
        if self._is_warm and not self._started.is_set():
            await self._started.wait()
        is_restricted = self.agent.callers is not None and not ask.is_external
        if is_restricted and not may_call(self._agents_of(sender), self.entry()):
            return f"the agent {self.agent.name!r} may be called by {', '.join(self.agent.callers or ())} only"
        if self.state != "active":
            return f"the agent {self.agent.name!r} is in {self.state}"
        if self._calls.refuses(sender):
            return f"the node of the agent {self.agent.name!r} is stopping"
        if self.agent.problem:
            return f"the agent {self.agent.name!r} is disconnected: {self.agent.problem}"
        if not (self._is_warm and self._is_healthy):
            return f"the agent {self.agent.name!r} is not ready"
        if left_s := self.rate_limits.left_s(function.name):
            return f"{function.name!r} has met a rate limit, which lasts another {left_s:.1f} s"
        if function.limit is None and self.agent.max_concurrency is None:
            return None
        if (reason := self._why_full(function)) is not None:
            if ask.is_starved:
                self._reserved_until[function.name] = self._clock() + RESERVED_S
            return reason
        if reserved := self._reserved():
            has_slot = Job(sender, function.name, ask.job) in self.jobs.calls
            if ask.is_starved and not has_slot:
                self._reserved_until.pop(function.name, None)
            elif (ask.may_yield or has_slot) and any(self._takes_last_slot(function, name) for name in reserved):
                return f"the agent {self.agent.name!r} has reserved its last slot for another caller"
        return None

    def _reserved(self) -> list[str]:
        """Return the functions with a reservation. One expires if its caller stops asking."""
        return [name for name, until in self._reserved_until.items() if self._clock() < until]

    def _takes_last_slot(self, function: Function, name: str) -> bool:
        """Whether a call of ``function`` would take the one slot that is free for the function ``name``."""
        wanted = self.agent.functions.get(name)
        if wanted is None or self._why_full(wanted) is not None:
            return False
        fills_function = name == function.name and self._running[name] + 1 == function.limit
        return fills_function or self.running + 1 == self.agent.max_concurrency

    def _why_full(self, function: Function) -> str | None:
        if self.agent.max_concurrency is not None and self.running >= self.agent.max_concurrency:
            return f"the agent {self.agent.name!r} is at its limit of open calls"
        if function.limit is not None and self._running[function.name] >= function.limit:
            return f"{function.name!r} is at its limit of open calls"
        return None

    def _refused(self, function: Function, reason: str) -> list[Any]:
        """Return the response to a call that is refused."""
        left_s = self.rate_limits.left_s(function.name) or None
        is_reserved = bool(self.jobs.calls) and function.name in self._reserved()
        answer = Answer(
            FULL, reason, self.running, job_calls=self.jobs.finished, rate_limit_s=left_s, is_reserved=is_reserved
        )
        return as_body(answer)

    def _pause_after(self, function: Function, ask: Ask, error: BaseException) -> float | None:
        """Pause ``function`` if ``error`` reports a rate limit, and return for how long."""
        pause_s = rate_limit_s(error)
        if pause_s is None:
            return None
        # The limit of a capability that it has called matters only if its own caller will repeat the call.
        if ask.is_in_step or ask.is_in_job or any(isinstance(part, RetryAfter) for part in leaves(error)):
            self.rate_limits.pause(function.name, pause_s)
        return pause_s

    def _invalid(self, wrong: ArgumentsRefused) -> list[Any]:
        """Return the response to invalid arguments, and mark the handler's span as failed."""
        if (span := ACTIVE.get()) is not None:
            span.fail(wrong)
        return as_body(Answer(INVALID, str(wrong), self.running))

    async def _answer(
        self, function: Function, metrics: CallMetrics, request: Request[Any]
    ) -> list[Any] | Encoded | Declined:
        ask = _ask_of(request)
        if (refusal := await self._refusal(function, request.sender, ask)) is not None:
            metrics.refusals += 1
            return Declined(self._refused(function, refusal))
        self._begin(function, request.sender)
        began = self._clock()
        thread_ends: list[asyncio.Future[None]] = []
        error: BaseException | None = None
        value = None
        pause_s = None
        job = Job(request.sender, function.name, ask.job) if ask.is_in_job else None
        if job is not None:
            self.jobs.begin_call(job)

        def on_thread(ended: asyncio.Future[None]) -> None:
            thread_ends.append(ended)
            self._context.task_work.add(request.context.task, ended)

        try:
            try:
                ask, call, given = await self._read(function, request, ask)
            except ArgumentsRefused as wrong:
                error = wrong
                return Declined(self._invalid(wrong))
            result = await threads.call(function.call, (), given, on_thread)
            value, is_parts = marked(within_limit(result, "the result"))
            if self._guard is not None:
                self._require_inside(self.agent.namespace, request.sender)
            saved = [_saved_by(call)] if call.conversation and call.is_new else None
            answer = as_body(Answer(OK, value, self.running, saved, is_parts))
            # The answer under a key is stored for repeats, so it has to contain the result.
            if (message := as_message(answer)) is None and not request.key:
                await send_result(self._node, request.sender, ask.transfer, value)
                answer = as_body(Answer(SENT, None, self.running, saved, is_parts))
            return message or answer
        except NotRun as refused:
            error = refused
            return Declined(as_body(Answer(FULL, str(refused), self.running)))
        except BaseException as raised:
            error = raised
            pause_s = self._pause_after(function, ask, raised)
            if isinstance(raised, RetryAfter) and ask.is_in_step:
                return Declined(as_body(Answer(RETRY_AFTER, raised.seconds, self.running, rate_limit_s=pause_s)))
            if ask.wants_traceback:
                WANTS_TRACEBACK.set(request)
            raise
        finally:
            metrics.record(self._clock() - began, has_failed=error is not None)
            if job is not None:
                self.jobs.end_call(job, is_finished=not isinstance(error, NotRun) and pause_s is None)
            self._report(function, request, began, ask, value, error)
            del error  # its traceback refers to this frame
            if thread_ends and not thread_ends[0].done():  # the caller gave up, and the thread still uses the slot
                thread_ends[0].add_done_callback(lambda _: self.release(function.name))
            else:
                self.release(function.name)

    async def _stream(self, function: Function, metrics: CallMetrics, request: Request[Any]) -> AsyncGenerator[Any]:
        ask = _ask_of(request)
        if (refusal := await self._refusal(function, request.sender, ask)) is not None:
            metrics.refusals += 1
            yield self._refused(function, refusal)
            return
        self._begin(function, request.sender)
        began, has_failed = self._clock(), True
        error: BaseException | None = None
        try:
            try:
                ask, call, given = await self._read(function, request, ask)
            except ArgumentsRefused as wrong:
                error = wrong
                yield self._invalid(wrong)
                return
            except NotRun as failed:
                error = failed
                yield as_body(Answer(FULL, str(failed), self.running))
                return
            has_failed = False  # a reader may stop at any item
            yield as_body(Answer(OK, True, self.running))
            threads.note_loop()
            async with aclosing(function.call(**given)) as items:
                async for item in items:
                    self._require_inside(self.agent.namespace, request.sender)
                    value, is_parts = marked(within_limit(item, "the result"))
                    if (message := as_message([OK, value, is_parts])) is not None:
                        yield message
                    else:
                        await send_result(self._node, request.sender, ask.transfer, value)
                        yield [SENT, None, is_parts]
            if call.conversation and call.is_new:
                saved = [None, _saved_by(call)]
                yield as_message(saved) or saved
        except SystemExit as raised:
            has_failed, error = True, raised
            raise threads.as_runtime_error(raised) from raised
        except Exception as raised:
            has_failed, error = True, raised
            pause_s = self._pause_after(function, ask, raised)
            if not (isinstance(raised, RetryAfter) and ask.is_in_step):
                raise
            yield [RETRY_AFTER, raised.seconds, pause_s is not None]
        finally:
            metrics.record(self._clock() - began, has_failed)
            self._report(function, request, began, ask, None, error)
            del error
            self.release(function.name)

    def _report(
        self, function: Function, request: Request[Any], began: float, ask: Ask, result: Any,
        error: BaseException | None,
    ) -> None:  # fmt: skip
        names = self.agent.namespace, self.agent.name, function.name
        for observer in self._on_answered:
            observer(Answered(*names, request.sender, self._clock() - began, ask.arguments, result, error))

    async def _read(self, function: Function, request: Request[Any], ask: Ask) -> tuple[Ask, Call, dict[str, Any]]:
        """The body, the call, and the arguments for ``function``. Raises ``ArgumentsRefused``, ``NotRun``."""
        SERVES_STEP.set(ask.is_in_step)
        ONCE_CALL_S.set(0.0)
        if ask.is_in_once and not function.is_stream:
            ONCE_CALL_S.set(max(CALL_S, request.deadline - asyncio.get_running_loop().time()))
            if isinstance(function.timeout, DefaultLimit):
                self._context.extend_handler(request.deadline + function.timeout)
        if ask.is_large:
            try:
                arguments = await fetch_arguments(self._node, request.sender, ask.transfer)
                ask = msgspec.structs.replace(ask, arguments=arguments)
            except MeshError as failed:
                raise NotRun(f"the agent {self.agent.name!r} could not fetch the arguments: {failed}") from None
        call = Call(request.sender, request.deadline, ask.conversation, ask.saved, ask.observed, ask.interrupted)
        if self._guard is not None:
            call.caller = self._guard.principal(request.sender, ask.acting_for)
        call.is_parts = ask.is_parts
        return ask, call, function.parameters.read(ask.arguments, call)

    def _begin(self, function: Function, sender: NodeId) -> None:
        self._calls.add(sender)
        HERE.set(self._node)
        HOLDER.set(None)  # a task on this node may be the caller
        CURRENT_TRY.set(None)
        self.occupy(function.name)

    # -- life cycle ----------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Warm up, start, then repeat the loops until this is cancelled."""
        HERE.set(self._node)
        async with asyncio.TaskGroup() as group:
            for work in self.agent.warmups:
                await self._retry(work)
            if not self._is_warm:
                self._is_warm = True
                self._changed()
            for work in self.agent.starts:
                started = group.create_task(self._once(work))
                if not work.is_async:
                    await asyncio.wait([started], timeout=START_WAIT_S)
            for loop in self.agent.loops:
                group.create_task(self._repeat(loop))
            if self.agent.checks:
                checked = group.create_task(self._check())
                group.create_task(self._keep_checking(checked))
                if not all(check.is_async for check in self.agent.checks):
                    await asyncio.wait([checked], timeout=START_WAIT_S)
            if not self._started.is_set():
                self._started.set()
                self.offer_slots()
            self._start_ended.set()

    async def wait_for_start(self) -> str | None:
        """Wait until the agent has warmed up and started. Returns the error of a hook that has failed by then."""
        await self._start_ended.wait()
        return self._start_error

    async def drain(self) -> None:
        """Refuse new calls, and return when the running ones have ended."""
        if self.state == "active":
            self.state = "draining"
            self._changed()
        await self._idle.wait()
        if self.state == "draining":
            self.state = "maintenance"
            self._changed()

    def resume(self) -> None:
        if self.state != "active":
            self.state = "active"
            self._changed()

    async def _once(self, work: Hook) -> bool:
        """Run ``work``, and return whether it succeeded. An exception is logged."""
        try:
            await call_hook(work)
        except Exception as error:
            log.exception("%s of the agent %r failed", work.name, self.agent.name)
            if work in (*self.agent.warmups, *self.agent.starts):
                self._start_error = f"{type(error).__name__}: {error} (in {work.name})"
                self._start_ended.set()
            return False
        return True

    async def _retry(self, work: Hook) -> None:
        """Run ``work`` until it succeeds."""
        backoff = Backoff(1.0, LOOP_WAIT_MAX_S, self._rng)
        while not await self._once(work):  # noqa: ASYNC110 - it retries, and waits for no event
            await asyncio.sleep(backoff.next_s())

    async def _repeat(self, loop: Loop) -> None:
        backoff = Backoff(2 * max(loop.every_s, 0.1), LOOP_WAIT_MAX_S, self._rng)
        while True:
            if await self._once(loop.work):
                backoff.reset()
                await asyncio.sleep(loop.every_s)
            else:
                await asyncio.sleep(max(backoff.next_s(), loop.every_s))

    async def _check(self) -> None:
        was, self._is_healthy = self._is_healthy, all([await self._is_ready(each) for each in self.agent.checks])
        if was != self._is_healthy:
            self._changed()

    async def _keep_checking(self, first: Awaitable[None]) -> None:
        await first
        while True:
            await asyncio.sleep(READY_EVERY_S)
            await self._check()

    async def _is_ready(self, check: Hook) -> bool:
        try:
            return await call_hook(check) is not False
        except Exception:
            log.exception("%s of the agent %r failed: it gets no calls", check.name, self.agent.name)
            return False


def _saved_by(call: Call) -> Any:
    """Return what the function has saved, as plain values. Raises ``ValueRefused`` if no message can carry it."""
    saved = plain(within_limit(call.saved, "the value of `call.save`"))
    try:
        encode_value(saved)
    except ValueRefused as refused:
        raise ValueRefused(
            f"the function has run, but the value of `call.save` cannot be sent ({refused}). The conversation keeps "
            "its previous value. Save only the end of a long history, or the name of a blob"
        ) from None
    return saved


def _ask_of(request: Request[Any]) -> Ask:
    try:
        return msgspec.convert(request.body, Ask)
    except msgspec.ValidationError as wrong:
        raise ValueRefused(f"malformed agent call: {wrong}") from None
