"""The calling side of ``node.call``: sends the request, waits while all providers are full, and fails over if safe.

``chooser`` decides which provider is asked next.
"""

import asyncio
from collections.abc import AsyncGenerator, Coroutine, Generator
from contextlib import suppress
from itertools import count
from math import inf
from typing import Any

import msgspec

from gossamer.crdt.typed.plain import plain
from gossamer.mesh.base.durations import ONCE_CALL_S, DefaultLimit
from gossamer.mesh.base.errors import (
    AnswerLost,
    BodyInvalid,
    Busy,
    HandlerFailed,
    MeshError,
    NoHandler,
    NotReached,
    UnknownMember,
)
from gossamer.mesh.base.retry_hints import is_fatal
from gossamer.mesh.core.extension import CATCH_UP_S, JOIN_S, Context
from gossamer.mesh.extensions.agents.attempts import Assignment, Attempts
from gossamer.mesh.extensions.agents.chooser import Chooser, Selector
from gossamer.mesh.extensions.agents.directory import Directory, Offer, key_of
from gossamer.mesh.extensions.agents.errors import RetryAfter
from gossamer.mesh.extensions.agents.large_values import Transfer, Transfers, as_message, pack, within_limit
from gossamer.mesh.extensions.agents.metrics import AgentMetrics
from gossamer.mesh.extensions.agents.results import Marked, as_type
from gossamer.mesh.extensions.agents.spaces import SPACE
from gossamer.mesh.extensions.agents.waiting import CURRENT_TRY, SERVES_STEP
from gossamer.mesh.extensions.agents.wire import FULL, INVALID, RETRY_AFTER, SENT, Answer, Ask, as_body, handler_name
from gossamer.mesh.messaging.content.part import is_parts
from gossamer.mesh.messaging.content.received import Encoded
from gossamer.mesh.trust.policy import Need
from gossamer.transport.backoff import pause_after
from gossamer.transport.identity import NodeId, fingerprint

WAIT_S, WAIT_MAX_S = 0.05, 1.0  # before providers that were full are retried; doubled each time
LAST_ROUND_S = 0.2  # a call stops waiting this long before its deadline, so that the last refusals arrive in time
STEP_WAIT_MAX_S = 3600.0  # for a call without a timeout: the steps that wait may hold the very slots that they need
RETRIES = 2  # retries of a call whose answer was lost, when running it twice does no harm
SAFE = (NotReached, Busy, NoHandler, UnknownMember)  # the function did not run


class Caller:
    """Sends the calls of one node to the providers that its ``chooser`` selects."""

    def __init__(self, context: Context, directory: Directory, metrics: AgentMetrics) -> None:
        self._metrics = metrics
        self._context, self._node = context, context.node
        self._rng, self._clock = context.rng("agents"), context.clock
        self.chooser = Chooser(context, directory, metrics)
        self.job_numbers = count(1)
        self._transfers, self._spans = Transfers(context), context.spans

    def call(
        self, selector: Selector, arguments: Any, *, timeout: float | None, retries: int | None,
        returns: Any = None, assignment: Assignment | None = None,
    ) -> Coroutine[Any, Any, Any]:  # fmt: skip
        """Return the answer of one provider.

        Raises ``NoProvider``, ``ProvidersBusy``, ``BodyInvalid``, and the errors of ``request``.
        """
        self._metrics.calls_made.add()
        call = self._call_in_span if self._spans.wants_call() else self._call
        return call(self._attributed(selector), arguments, timeout, retries, returns, assignment)

    def _attributed(self, selector: Selector) -> Selector:
        if (guard := self._context.rights.guard) is None:
            return selector
        name = caller.name if (caller := guard.caller) and caller.via else ""
        return selector if name == selector.acting_for else msgspec.structs.replace(selector, acting_for=name)

    async def _call_in_span(self, selector: Selector, *others: Any) -> Any:
        with self._spans.span("call", selector.capability):
            return await self._call(selector, *others)

    async def _call(
        self,
        selector: Selector,
        arguments: Any,
        timeout: float | None,
        retries: int | None,
        returns: Any,
        assignment: Assignment | None,
    ) -> Any:
        deadline = None if timeout is None else self._clock() + timeout
        key = selector.key
        if key and selector.acting_for:  # one caller must not get the stored answer of another
            key = fingerprint(selector.acting_for.encode(), str(key).encode()).hex()
        tries = self._begin(timeout) if assignment is None else Attempts(is_patient=True, assignment=assignment)
        if self._is_new:
            await self._wait_for_directory(selector, timeout)
        while True:
            offer = self.chooser.choose(selector, tries) or await self._wait_for_slot(selector, tries)
            if tries.step_try is not None:
                tries.allow_withdrawal()
            node, entry, capability = offer
            left = None if deadline is None else max(0.001, deadline + tries.extra_s - self._clock())
            if isinstance(timeout, DefaultLimit):
                left = ONCE_CALL_S.get() or left
            started_ns, transfer = self.chooser.record_start(offer), self._transfers.open()
            try:
                name = handler_name(entry.namespace, entry.name, capability.name)
                body = self._body(node, selector, arguments, transfer, tries)
                answer = msgspec.convert(await self._node.request(node, name, body, timeout=left, key=key), Answer)
                if answer.code == SENT:
                    answer = msgspec.structs.replace(answer, value=_received(transfer, offer))
            except (MeshError, msgspec.ValidationError) as failed:
                self.chooser.record_end(offer, started_ns, failed)
                self._check_retry(offer, tries, failed, retries)
                self._allow_wait(selector, offer, tries, failed, deadline)
            except BaseException:
                self.chooser.record_end(offer, started_ns, None)
                if selector.conversation is not None:
                    selector.conversation.interrupted = True
                raise
            else:
                self.chooser.record_end(offer, started_ns, answer)
                if answer.code == FULL:
                    self.chooser.balancer.on_full(key_of(offer), answer.job_calls, asyncio.get_running_loop().time())
                    tries.on_full(key_of(offer), answer)
                    continue
                return _result(self._value(offer, selector, answer), answer.is_parts, returns, selector)
            finally:
                self._transfers.close(transfer)

    def _begin(self, timeout: float | None) -> Attempts:
        """Start a call. In a step it waits for a slot; elsewhere it fails at once, so that programs can shed load."""
        step_try = CURRENT_TRY.get()
        if step_try is None:
            return Attempts()
        step_left_s = step_try.deadline - asyncio.get_running_loop().time()
        wait_s = min(step_left_s, STEP_WAIT_MAX_S if timeout is None else timeout)
        return Attempts(
            is_patient=True, step_try=step_try, waits_until=self._clock() + wait_s, reserve_max_s=wait_s / 2
        )

    async def _wait_for_slot(self, selector: Selector, tries: Attempts) -> Offer:
        """After all have refused, return the next provider to try. Raises an error if the call may not wait."""
        while tries.full and (left_s := self._wait_left_s(tries)) > 0:
            tries.rounds += 1
            pause_s = self.pause_after(tries.rounds)
            await tries.pause(min(pause_s, left_s))
            tries.allow_withdrawal()
            # The answer that has freed a slot may have shown that the rest of the time is too short.
            if self._wait_left_s(tries) < -LAST_ROUND_S:
                break
            if pause_s >= left_s:
                tries.waits_until = -inf
            tries.begin_round()
            if offer := self.chooser.choose(selector, tries):
                if tries.needs_full_timeout and tries.step_try is not None:
                    tries.extra_s = tries.waited_s
                    tries.step_try.restart(asyncio.get_running_loop().time())
                return offer
        if tries.step_try is not None and tries.rounds:
            tries.step_try.renew(asyncio.get_running_loop().time())
        raise self._refusal(selector, tries)

    def _wait_left_s(self, tries: Attempts) -> float:
        """Return the time left to wait. A later slot would waste work, and turn ``ProvidersBusy`` into a timeout."""
        usual_s = self.chooser.balancer.best_latency_s(tries.full)
        return tries.waits_until - min(usual_s, tries.reserve_max_s) - LAST_ROUND_S - self._clock()

    async def _wait_for_directory(self, selector: Selector, timeout: float | None) -> None:
        """Wait for the agent directory, which a node that has just started may not have received yet."""
        await self._context.progress.wait_until(lambda: self.chooser.offers(selector) or not self._is_new, timeout)

    @property
    def _is_new(self) -> bool:
        return self._context.joining.awaits("announcements", SPACE) or self._context.joining.awaits("required member")

    def stream(self, selector: Selector, arguments: Any, returns: Any = None, timeout: float | None = None) -> Answers:
        """Return the items that one provider yields. ``timeout`` limits only the wait for a slot."""
        self._metrics.calls_made.add()
        return Answers(self, self._attributed(selector), arguments, returns, timeout)

    def _refusal(self, selector: Selector, tries: Attempts) -> MeshError:
        """Return the error of a call that no provider is left for. Raises ``AccessDenied``."""
        self._context.rights.require(Need("capability", selector.capability, selector.namespace))
        if tries.failed is not None:
            # One provider that has just stopped must not end a job while the others are merely full.
            may_wait = tries.assignment is not None and tries.full and is_unavailable(tries.failed)
            if not may_wait:
                return tries.failed
        return self.chooser.refusal(selector, tries)

    def _body(
        self, node: NodeId, selector: Selector, arguments: Any, transfer: Transfer, tries: Attempts
    ) -> list[Any] | Encoded:
        """Build the request body. Large arguments go into ``transfer``."""
        replace = msgspec.structs.replace
        ask = Ask(
            plain(within_limit(arguments, "the arguments")),
            is_external=selector.is_external,
            acting_for=selector.acting_for,
            transfer=transfer.id,
            is_parts=None if selector.is_external else is_parts(arguments),  # a client's are plain values already
            is_in_step=CURRENT_TRY.get() is not None or SERVES_STEP.get(),
            is_in_once=bool(ONCE_CALL_S.get()),
        )
        if ask.is_in_step:
            ask = replace(ask, is_starved=tries.is_starved_step)
        if tries.assignment is not None:
            ask = tries.assignment.marked(ask)
        if (conversation := selector.conversation) is not None:
            conversation.id = conversation.id or f"{self._rng.getrandbits(128):032x}"
            conversation.sent = len(conversation.observed)
            ask = replace(
                ask,
                conversation=conversation.id,
                saved=conversation.saved,
                observed=plain(within_limit(conversation.observed, "the conversation")),
                interrupted=conversation.interrupted,
            )
        if (message := as_message(as_body(ask))) is not None:
            return message
        transfer.arguments = pack(ask.arguments, "the arguments")
        return as_body(replace(ask, arguments=None, is_large=True))

    def _value(self, offer: Offer, selector: Selector, answer: Answer) -> Any:
        """Return the function's result. Raises ``BodyInvalid`` and ``RetryAfter``."""
        if answer.code == RETRY_AFTER:
            raise RetryAfter(answer.value, shared=answer.rate_limit_s is not None)
        if answer.code == INVALID:
            raise BodyInvalid(offer[0], offer[2].name, str(answer.value))
        if (conversation := selector.conversation) is not None:
            conversation.provider = key_of(offer)
            conversation.answered()
            if answer.saved:
                conversation.saved = answer.saved[0]
        return answer.value

    def _check_retry(self, offer: Offer, tries: Attempts, failed: Exception, retries: int | None) -> None:
        """Return if another provider may be asked after ``failed``; else raise it."""
        if isinstance(failed, msgspec.ValidationError):
            raise HandlerFailed(offer[0], offer[2].name, f"malformed response from the agent: {failed}") from None
        assert isinstance(failed, MeshError)
        if not (tries.repeated and isinstance(failed, SAFE)):  # that error would claim that nothing has run
            tries.failed = failed
        if isinstance(failed, Busy) and tries.step_try is not None:
            # The node is full rather than the agent. A step waits for that too, instead of using up its tries.
            tries.refused(key_of(offer), str(failed))
        if isinstance(failed, SAFE):
            return
        may = retries if retries is not None else RETRIES if offer[2].idempotent else 0
        if isinstance(failed, HandlerFailed) and (retries is None or is_fatal(failed)):
            raise failed  # it would most likely fail elsewhere too
        if isinstance(failed, AnswerLost | HandlerFailed) and tries.repeated < may:
            tries.repeated += 1
            return
        raise failed

    def _allow_wait(
        self, selector: Selector, offer: Offer, tries: Attempts, failed: Exception, deadline: float | None
    ) -> None:
        """Let a call that continues after ``failed`` wait for a provider, also outside of a step."""
        # The provider of a key will answer again, or else be reported down and replaced.
        awaits_provider = bool(selector.key) and not isinstance(failed, Busy | NoHandler)
        if awaits_provider:
            tries.refused(key_of(offer), str(failed))
        # After a failure without a key, the other providers will have free slots again.
        if (awaits_provider or tries.repeated) and tries.waits_until == -inf:
            tries.waits_until = self._clock() + STEP_WAIT_MAX_S if deadline is None else deadline

    def pause_after(self, failures: int) -> float:
        """Return the backoff of a call that has found all providers full that many times."""
        return pause_after(failures, WAIT_S, WAIT_MAX_S, self._context.rng("backoff"))


class Answers[Result = Any]:
    """The items of a streamed call: ``async for item in node.call(…, stream=True)``.

    The call moves to another provider only before the first item. A cancelled read, for example after a timeout, loses
    no item. Awaiting this object returns the object itself.
    """

    def __init__(
        self, caller: Caller, selector: Selector, arguments: Any, returns: Any = None, timeout: float | None = None
    ) -> None:
        self._returns = returns
        self._timeout = timeout
        self._caller, self._selector, self._arguments = caller, selector, arguments
        self._tries: Attempts | None = None  # from the first read on
        self._items: AsyncGenerator[Any] | None = None  # of the current provider
        self._answer: Answer | None = None  # its first item, which confirms that it accepted the call
        self._transfer: Transfer | None = None
        self._is_over = False

    def __aiter__(self) -> Answers[Result]:
        return self

    def __await__(self) -> Generator[Any, None, Answers[Result]]:
        yield from ()
        return self

    async def __anext__(self) -> Result:
        value, is_parts = await self._next()
        item: Result = _result(value, is_parts, self._returns, self._selector)
        return item

    async def _next(self) -> tuple[Any, bool | None]:
        if self._is_over:
            raise StopAsyncIteration
        try:
            while self._answer is None or self._items is None:
                await self._ask()
            conversation = self._selector.conversation
            match await anext(self._items):
                case [code, seconds, bool(is_shared)] if code == RETRY_AFTER:
                    await self._items.aclose()
                    raise RetryAfter(seconds, shared=is_shared)
                case [code, item, bool(is_parts)] if self._transfer is not None:
                    return _received(self._transfer, self._offer) if code == SENT else item, is_parts
                case [None, saved] if conversation is not None:
                    conversation.saved = saved
                case _:
                    raise HandlerFailed(self._offer[0], self._offer[2].name, "malformed item in the response stream")
            return await anext(self._items), None  # there is none
        except RuntimeError:
            raise  # another read is in progress, and continues
        except Exception as ended:
            self._is_over = True
            self._release(self._answer if isinstance(ended, StopAsyncIteration) else ended)
            raise

    async def _ask(self) -> None:
        """Wait until a provider accepts or refuses the call. Raises an error if no other one may be tried."""
        caller, selector = self._caller, self._selector
        tries = self._tries = self._tries or caller._begin(self._timeout)
        if self._items is None:
            await caller._wait_for_directory(self._selector, JOIN_S + CATCH_UP_S)
            self._offer = caller.chooser.choose(selector, tries) or await caller._wait_for_slot(selector, tries)
            node, entry, capability = self._offer
            name = handler_name(entry.namespace, entry.name, capability.name)
            self._transfer = caller._transfers.open()
            body = caller._body(node, selector, self._arguments, self._transfer, tries)
            self._items = caller._node.stream(node, name, body)
            self._started_ns, self._loop = caller.chooser.record_start(self._offer), asyncio.get_running_loop()
        try:
            answer = msgspec.convert(await anext(self._items, None), Answer)
        except (*SAFE, AnswerLost, msgspec.ValidationError) as failed:
            self._release(failed)
            caller._check_retry(self._offer, tries, failed, None)
            deadline = None if self._timeout is None else caller._clock() + self._timeout
            caller._allow_wait(selector, self._offer, tries, failed, deadline)
            return
        if answer.code == FULL:
            self._release(answer)
            tries.on_full(key_of(self._offer), answer)
            return
        caller._value(self._offer, self._selector, answer)
        self._answer = answer

    def _release(self, outcome: Answer | Exception | None) -> None:
        """Record that the call to the current provider has ended, or is no longer read."""
        if self._transfer is not None:
            self._caller._transfers.close(self._transfer)
        if self._items is not None:
            self._items = None
            self._caller.chooser.record_end(self._offer, self._started_ns, outcome)

    async def aclose(self) -> None:
        """Stop reading, and cancel the agent's function."""
        if self._items is not None:
            await self._items.aclose()
            if self._selector.conversation is not None:
                self._selector.conversation.interrupted = True
        self._is_over = True
        self._release(self._answer)

    def __del__(self) -> None:
        if self._items is not None:
            with suppress(RuntimeError):  # its loop is closed, so there is nothing left to update
                self._loop.call_soon_threadsafe(self._release, self._answer)


def is_unavailable(error: Exception) -> bool:
    """Whether the function did not run, for a transient reason, as when its node restarts."""
    return isinstance(error, SAFE) and not (isinstance(error, NoHandler) and error.instead)


def _result(value: Any, is_parts: bool | None, returns: Any, selector: Selector) -> Any:
    if returns is Marked:
        return Marked(value, is_parts)
    return as_type(value, returns, f"the call of {selector.capability!r}")


def _received(transfer: Transfer, offer: Offer) -> Any:
    """Return the large result that the provider has sent ahead of its answer."""
    if transfer.results.empty():
        raise HandlerFailed(offer[0], offer[2].name, "malformed response: the announced result was not sent")
    return transfer.results.get_nowait()
