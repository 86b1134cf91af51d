"""``node.call_each``: spreads a list of items over all providers of a capability.

One asyncio task for each slot of the providers takes batches from a common queue. So a fast provider gets more of them,
and no call waits at a provider while its timeout runs. A batch that was refused or lost returns to the queue.
"""

import asyncio
import math
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from msgspec.structs import replace

from gossamer.mesh.base.errors import AnswerLost, RequestTimeout
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.retry_hints import LATE, NO_MODULE, hint_of, rate_limit_s
from gossamer.mesh.base.tracebacks import TRACEBACK_HEADING
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.agents.call_window import CallWindow
from gossamer.mesh.extensions.agents.caller import Caller, is_unavailable
from gossamer.mesh.extensions.agents.chooser import Selector
from gossamer.mesh.extensions.agents.crashes import Crashes, Process
from gossamer.mesh.extensions.agents.directory import Directory, Key, Offer, key_of
from gossamer.mesh.extensions.agents.errors import NoProvider, ProvidersBusy, UnexpectedResult
from gossamer.mesh.extensions.agents.job_versions import JobVersions, Pushes
from gossamer.mesh.extensions.agents.load_balancer import LIMIT_USUAL
from gossamer.mesh.extensions.agents.records import version_label
from gossamer.mesh.extensions.agents.reserved_slots import JobCalls
from gossamer.mesh.extensions.agents.results import as_type, split_batch
from gossamer.mesh.extensions.agents.waiting import HOLDER
from gossamer.mesh.extensions.agents.wire import Ask
from gossamer.transport.identity import NodeId

CALLS_MAX = 4096  # calls in flight for one job, whatever its concurrency
RETRIES = 3  # the default, for an idempotent capability
STOPS_MAX = 16  # stops and earlier crashes that may lose an idempotent call; further ones use up its retries
RESTART_S = 30.0  # the longest wait for providers that have all stopped; a guess at the time of a restart
DOUBT_S = 2.0  # a provider that has lost an unrepeatable call gets none until it would be suspected; a guess
NAMED_MAX = 5  # nodes that a warning names for each version

log = escaping_logger("gossamer.agents")


@dataclass(slots=True, eq=False)
class _Batch:
    """The items of one call, from the index ``start`` on. It is that call's ``Assignment``."""

    start: int
    items: list[Any]
    retries: int  # remaining retries
    in_flight: defaultdict[Key, set[_Batch]]  # of the whole job, by provider
    job_calls: JobCalls
    window: CallWindow
    crashes: Crashes
    doubted_until: dict[Key, float]  # of the whole job: see ``DOUBT_S``
    offer: Offer | None = None  # of the provider that was asked last
    asked_at: float = 0.0
    process: Process | None = None  # of that provider, as known at that time
    stops: int = 0  # losses that count towards ``STOPS_MAX``
    failed_at: dict[Key, Exception] = field(default_factory=dict)  # where it has timed out or lacked a module
    avoided: Container[Key] = ()  # further providers that probably lack that module
    lacked_at: float = math.inf  # when it first met a missing module
    rate_limit_s: float = 0.0  # the longest pause that it has met
    limit_error: Exception | None = None  # of its last run that has met a rate limit

    @property
    def lacks_module(self) -> bool:
        return any(hint_of(error) == NO_MODULE for error in self.failed_at.values())

    def allows(self, offer: Offer) -> bool:
        key = key_of(offer)
        is_doubted = key in self.doubted_until and asyncio.get_running_loop().time() < self.doubted_until[key]
        if is_doubted or key in self.failed_at or key in self.avoided:
            return False
        return len(self.in_flight[key]) < (_declared_slots(offer) or LIMIT_USUAL)

    def assign(self, offer: Offer) -> None:
        self.release()
        self.offer = offer
        self.asked_at = asyncio.get_running_loop().time()
        node, _, _ = offer
        self.process = self.crashes.process_of(node)
        self.in_flight[key_of(offer)].add(self)
        self.job_calls.add(self, self.asked_at)

    def on_rate_limit(self, pause_s: float) -> None:
        self.rate_limit_s = max(self.rate_limit_s, pause_s)
        if self.offer is not None:
            self.window.on_rate_limit(key_of(self.offer))

    def is_only_call(self) -> bool:
        return not self.job_calls.has_others(self)

    def marked(self, ask: Ask) -> Ask:
        return replace(
            ask,
            is_in_job=True,
            job=self.job_calls.number,
            is_starved=self.job_calls.is_starved(self, self.asked_at),
            may_yield=self.job_calls.may_yield(self),
            # A task would store it with the error, and gateways would show it to their callers.
            wants_traceback=HOLDER.get() is None and not ask.is_in_step,
        )

    def release(self) -> None:
        self.job_calls.remove(self)
        if self.offer is not None:
            self.in_flight[key_of(self.offer)].discard(self)


class ParallelMap:
    """One ``node.call_each``. ``timeout`` limits one call, and how long all providers may make no progress."""

    def __init__(
        self,
        context: Context,
        directory: Directory,
        caller: Caller,
        pushes: Pushes | None,
        selector: Selector,
        items: list[Any],
        *,
        batch: int | None,
        timeout: float | None,
        retries: int | None,
        progress: Callable[[int, int], object] | None,
        return_exceptions: bool,
        concurrency: int,
        retry_timeouts: bool,
        returns: Any,
    ) -> None:
        self._context = context
        self._directory = directory
        self._caller = caller
        self._selector = selector
        self._code: JobVersions | None = None
        if pushes is not None:
            self._code = JobVersions(context, pushes, partial(caller.chooser.usable, selector), self._on_accepted)
            self._selector = replace(selector, folder_versions=self._code.accepted)
        self._items = items
        self._is_batched = batch is not None
        self._timeout = timeout
        self._retries = RETRIES if retries is None else retries
        self._may_run_twice = retries is not None  # even if the capability is not idempotent
        self._progress = progress
        self._item_type = returns
        self._returns_errors = return_exceptions
        self._retries_timeouts = retry_timeouts
        if not isinstance(concurrency, int) or not 1 <= concurrency <= CALLS_MAX:
            raise ValueError(f"concurrency must be an integer from 1 to {CALLS_MAX}, not {concurrency!r}")
        self._window = CallWindow(concurrency)
        self._size = 1 if batch is None else batch
        if self._size < 1:
            raise ValueError(f"batch must be a positive integer, got {batch!r}")
        self._starts = range(0, len(items), self._size)  # offsets of the batches that were never taken
        self._returned: deque[_Batch] = deque()  # these are taken first
        self._limited: deque[_Batch] = deque()  # and these last, since each may be the cause of its rate limit
        self._in_flight: defaultdict[Key, set[_Batch]] = defaultdict(set)
        self._calls = JobCalls(next(caller.job_numbers))
        self._crashes = Crashes(context)
        self._doubted_until: dict[Key, float] = {}
        self._results: dict[int, Any] = {}  # by the index of the item
        self._versions: defaultdict[str, Counter[NodeId]] = defaultdict(Counter)  # counts the results
        self._slots = 1
        self._senders = 0  # tasks in ``_send_batches``
        self._changed = asyncio.Event()  # the providers or the window may have changed, or the job is complete
        self._has_begun = False  # a provider has taken a call, so an absent one is probably restarting
        self._progress_at = 0.0  # when such a call last ended
        self._result_at = -math.inf  # when one last ended without an error
        self._given_up_at = -math.inf  # when a batch last failed alone at a rate limit
        self._busy_at = -math.inf  # when a refusal last showed that some provider has not stopped
        self._rate_limit_s = 0.0  # the longest pause of a provider, which is added to the wait for a result
        self._lacking: set[Key] = set()  # the providers that have raised ``ImportError``

    async def run(self) -> list[Any]:
        """Return the results in the order of the items. An error that is not returned ends the run."""
        self._progress_at = asyncio.get_running_loop().time()
        unwatch_agents = self._directory.watchers.add(self._changed.set)
        unwatch_members = self._context.on_members(self._changed.set)
        self._caller.chooser.jobs.add(self._can_spare)
        try:
            async with asyncio.TaskGroup() as group:
                await self._supervise(group)
        except BaseExceptionGroup as failed:
            error = failed.exceptions[0]
            error.add_note(
                f"This error is from one call of call_each. {len(self._results)} of {len(self._items)} items had "
                "completed, and others may have begun. `results` of this error has their results by index"
            )
            # The remote frames go last, since programs read the other notes by their position.
            error.__notes__.sort(key=lambda note: note.startswith(TRACEBACK_HEADING))
            vars(error)["results"] = dict(sorted(self._results.items()))
            raise error from None
        finally:
            self._caller.chooser.jobs.remove(self._can_spare)
            unwatch_agents()
            unwatch_members()
            self._warn_of_mixed_versions()
        return [self._results[index] for index in range(len(self._items))]

    async def _supervise(self, group: asyncio.TaskGroup) -> None:
        """Keep one sender for each slot, until all items have a result."""
        senders: list[asyncio.Task[None]] = []
        while len(self._results) < len(self._items):
            self._changed.clear()
            if self._code is not None:
                self._code.on_providers(group)
            self._slots = min(self._window.size, _total_slots(self._caller.chooser.usable(self._selector)))
            senders = [sender for sender in senders if not sender.done()]
            waiting = len(self._starts) + len(self._returned) + len(self._limited)
            for _ in range(min(waiting, self._slots - self._senders)):
                self._senders += 1
                senders.append(group.create_task(self._send_batches()))
            await self._changed.wait()
        for sender in senders:
            sender.cancel()  # it pauses after a refusal
        if self._code is not None:
            self._code.close()

    def _can_spare(self, provider: Key) -> bool:
        """Whether this job has a slot at ``provider`` that is not its last one."""
        return any(map(self._calls.has_others, self._in_flight.get(provider, ())))

    def _on_accepted(self) -> None:
        self._progress_at = asyncio.get_running_loop().time()  # the lookup does not count for the timeout
        self._changed.set()

    async def _send_batches(self) -> None:
        failures = 0
        while self._senders <= self._slots and (batch := self._take()) is not None:
            if await self._try(batch):
                failures = 0
            else:
                failures += 1
                await asyncio.sleep(self._caller.pause_after(failures))
        self._senders -= 1

    def _take(self) -> _Batch | None:
        for batch in self._returned:
            # One that has failed somewhere cannot use every slot, and must not hold up those that can.
            if not batch.failed_at or any(map(batch.allows, self._caller.chooser.usable(self._selector))):
                self._returned.remove(batch)
                return batch
        if not self._starts:
            queue = self._limited or self._returned
            return queue.popleft() if queue else None
        start = self._starts[0]
        self._starts = self._starts[1:]
        items = self._items[start : start + self._size]
        return _Batch(
            start, items, self._retries, self._in_flight, self._calls, self._window, self._crashes, self._doubted_until
        )

    async def _try(self, batch: _Batch) -> bool:
        """Make one call. Returns False if ``batch`` is back in a queue, and no item has ended."""
        try:
            results = await self._call(batch)
        except Exception as error:  # noqa: BLE001 - it is raised or returned, unless the call is repeated
            if self._may_repeat(batch, error):
                (self._limited if error is batch.limit_error else self._returned).append(batch)
                return False
            if rate_limit_s(error) is not None:
                batch = self._give_up_at_limit(batch, error)
            # A refusal would claim that the function has not run.
            cause = next(iter(batch.failed_at.values()), batch.limit_error or error) if _is_refusal(error) else error
            if not self._returns_errors:
                cause.add_note(self._describe(batch))
                raise cause from None
            self._results.update(enumerate([cause] * len(batch.items), batch.start))
        else:
            self._store(batch, results)
        if self._progress is not None:
            self._progress(len(self._results), len(self._items))
        if len(self._results) == len(self._items):
            self._changed.set()
        return True

    def _store(self, batch: _Batch, results: list[Any]) -> None:
        """Store the results of ``batch`` as the requested type. One that does not fit fails only its own item."""
        if self._item_type is None:
            self._results.update(enumerate(results, batch.start))
            return
        misfit: UnexpectedResult | None = None
        for index, result in enumerate(results, batch.start):
            source = f"the call of {self._selector.capability!r} for items[{index}]"
            try:
                self._results[index] = as_type(result, self._item_type, source)
            except UnexpectedResult as error:
                if self._returns_errors:
                    self._results[index] = error
                else:
                    misfit = misfit or error
        if misfit is not None:
            misfit.add_note(self._describe(batch))
            raise misfit

    async def _call(self, batch: _Batch) -> list[Any]:
        """Return one result for each item of ``batch``."""
        arguments = batch.items if self._is_batched else batch.items[0]
        if self._lacking and batch.lacks_module:
            # Its retries may be fewer than the machines without the module.
            batch.avoided = self._lacking if self._untried(batch) - self._lacking else ()
        try:
            value = await self._caller.call(
                self._selector, arguments, timeout=self._timeout, retries=0, assignment=batch
            )
        finally:
            batch.release()
        source = f"the call of {self._selector.capability!r}"
        results = split_batch(value, self._item_type, source) if self._is_batched else [value]
        count = len(batch.items)
        if not isinstance(results, list) or len(results) != count:
            raise ValueError(
                f"{self._selector.capability!r} was given {count} items and must return a list of that length"
            )
        self._note_progress(batch)
        self._result_at = self._progress_at
        assert batch.offer is not None
        node, entry, capability = batch.offer
        self._crashes.on_result(node)
        self._versions[version_label(capability.version, entry.folder_version)][node] += count
        return results

    def _note_progress(self, batch: _Batch) -> None:
        self._has_begun = True
        self._progress_at = asyncio.get_running_loop().time()
        self._calls.on_served(self._progress_at)
        if batch.offer is not None:
            self._caller.chooser.balancer.on_job_result(key_of(batch.offer), self._progress_at)
            size = self._window.size
            self._window.on_result(key_of(batch.offer))
            if size <= self._slots and size < self._window.size:
                self._changed.set()

    # -- failures ----------------------------------------------------------------------------------------------------

    def _describe(self, batch: _Batch) -> str:
        """Describe a batch for an error. Items are named by index, since they may be large or secret."""
        end = f":{batch.start + len(batch.items)}" if self._is_batched else ""
        text = f"The call was for items[{batch.start}{end}]"
        if batch.offer is None:
            return text
        node, _, _ = batch.offer
        return f"{text}, and was last sent to {self._context.members.name_of(node)}"

    def _may_repeat(self, batch: _Batch, error: Exception) -> bool:
        """Return whether ``batch`` goes back to the queue after ``error``."""
        pause_s = rate_limit_s(error)
        self._rate_limit_s = max(self._rate_limit_s, batch.rate_limit_s, pause_s or 0.0)
        if pause_s is not None:
            self._has_begun = True
            if not _is_refusal(error):
                batch.limit_error = error
                batch.on_rate_limit(pause_s)
            providers = map(key_of, self._caller.chooser.usable(self._selector))
            self._window.narrow(providers, under_way=sum(map(len, self._in_flight.values())))
            self._slots = min(self._slots, self._window.size)
            return self._may_wait(is_busy=True)
        if not _is_refusal(error):
            self._note_progress(batch)
            return self._take_retry(batch, error)
        if batch.lacks_module and not self._may_wait_for_module(batch):
            return False
        return self._may_wait(is_busy=isinstance(error, ProvidersBusy))

    def _give_up_at_limit(self, batch: _Batch, error: Exception) -> _Batch:
        """Return the batch that fails because a rate limit has outlasted the timeout: the last one that has met it.

        The others get a new timeout, unless that has already happened since the last result.
        """
        if error is not batch.limit_error and self._limited:
            self._returned.append(batch)
            batch = self._limited.pop()
        elif batch.limit_error is None and (other := next((each for each in self._returned if each.limit_error), None)):
            self._returned[self._returned.index(other)] = batch
            batch = other
        if batch.limit_error is not None and self._result_at >= self._given_up_at:
            self._given_up_at = self._progress_at = asyncio.get_running_loop().time()
        return batch

    def _may_wait(self, *, is_busy: bool) -> bool:
        """Whether to keep waiting for a provider. All batches share one deadline, so the job waits only once."""
        if self._directory.is_closed:
            return False  # this node has stopped
        if self._code is not None and self._code.is_looking_up:
            return True
        wait_s = math.inf if self._timeout is None else self._timeout
        now = asyncio.get_running_loop().time()
        served_at = self._caller.chooser.balancer.last_job_progress(
            map(key_of, self._caller.chooser.usable(self._selector))
        )
        if served_at > self._progress_at:
            # Its providers work for another job, and this one's turn will come.
            self._has_begun = True
            self._progress_at = served_at
        deadline = self._progress_at + wait_s + self._rate_limit_s
        if is_busy:
            self._busy_at = now
        elif not self._has_begun:
            return False  # the name may be wrong, or no provider was started
        else:
            # The timeout may be hours, and providers that have left for good must end the job soon.
            deadline = min(deadline, max(self._progress_at, self._busy_at) + RESTART_S)
        if now <= deadline:
            return True
        # A provider may have returned in time, and still be working on its first calls.
        return any(batch.asked_at <= deadline for batches in self._in_flight.values() for batch in batches)

    def _may_wait_for_module(self, batch: _Batch) -> bool:
        """Whether ``batch`` keeps waiting for an untried provider. Failures of other items do not extend that wait."""
        untried = self._untried(batch)
        if not untried:
            return False
        if self._timeout is None or any(self._in_flight[key] for key in untried):
            return True
        deadline = max(batch.lacked_at, self._result_at) + self._timeout + self._rate_limit_s
        return asyncio.get_running_loop().time() <= deadline

    def _take_retry(self, batch: _Batch, error: Exception) -> bool:
        """Return whether to repeat a call that may have run, and count that."""
        if batch.offer is None:
            return False
        node, _, capability = batch.offer
        is_repeatable = isinstance(error, AnswerLost)
        was_dead = False
        if is_repeatable and batch.process is not None:
            self._crashes.on_loss(batch.process)
            was_dead = self._crashes.was_dead(batch.process)
        if is_repeatable and not (capability.idempotent or self._may_run_twice):
            error.add_note("call_each repeats a lost call only if the capability has idempotent=True, or with retries=")
            self._doubted_until[key_of(batch.offer)] = self._progress_at + DOUBT_S
            return False
        if isinstance(error, RequestTimeout):
            error.add_note(_timeout_advice(batch.offer))
            batch.failed_at[key_of(batch.offer)] = error
            # If the item is the cause, each repetition blocks another provider. So the caller has to ask for it.
            is_repeatable = self._retries_timeouts and capability.idempotent and self._has_other_provider(batch)
        elif hint_of(error) == LATE:
            error.add_note(
                "This is the time limit of the capability, which the timeout of call_each does not extend. "
                "Raise it with @agent.capability(timeout=…)"
            )
        elif hint_of(error) == NO_MODULE and capability.idempotent:
            batch.failed_at[key_of(batch.offer)] = error
            batch.lacked_at = min(batch.lacked_at, self._progress_at)
            self._lacking.add(key_of(batch.offer))
            is_repeatable = bool(self._untried(batch))
        elif is_repeatable and capability.idempotent and self._retries > 0 and (was_dead or self._has_stopped(node)):
            # In a rolling restart, a long call can move from each provider to the next one that stops.
            # Likewise, if several have crashed together, it can go to each of them before they are reported down.
            batch.stops += 1
            if batch.stops <= STOPS_MAX:
                return True
        if not is_repeatable or batch.retries <= 0:
            return False
        batch.retries -= 1
        return True

    def _has_stopped(self, node: NodeId) -> bool:
        """Whether ``node`` has announced its stop, and so has not crashed."""
        peer = self._context.peers.get(node)
        return peer is not None and (peer.state == "left" or peer.status == "stopping")

    def _untried(self, batch: _Batch) -> set[Key]:
        """Return the reachable providers at which ``batch`` has not failed."""
        return {*map(key_of, self._caller.chooser.usable(self._selector))} - batch.failed_at.keys()

    def _has_other_provider(self, batch: _Batch) -> bool:
        """Whether ``batch`` has not timed out at some provider yet. One that is absent now may return."""
        providers = {*map(key_of, self._caller.chooser.usable(self._selector)), *self._in_flight}
        return not providers.issubset(batch.failed_at)

    def _warn_of_mixed_versions(self) -> None:
        if len(self._versions) < 2:
            return
        shares = []
        for version, counts in sorted(self._versions.items()):
            names = sorted(map(self._context.members.name_of, counts))
            more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
            shares.append(f"{counts.total()} from version {version} on {', '.join(names[:NAMED_MAX])}{more}")
        log.warning(
            "the results of call_each(%r) come from different versions of the code: %s. Run it again once `gossamer "
            "agents` shows one version, or select a version of the capability with version=",
            self._selector.capability,
            "; ".join(shares),
        )


def _is_refusal(error: Exception) -> bool:
    """Whether the function has not run, and a provider may take the call later."""
    return isinstance(error, ProvidersBusy | NoProvider) or is_unavailable(error)


def _declared_slots(offer: Offer) -> int:
    """Return how many calls of one job a provider gets by its ``max_concurrency``, or 0 if it has none."""
    _, entry, capability = offer
    limits = [limit for limit in (entry.limit, capability.limit) if limit]
    return min(*limits, LIMIT_USUAL) if limits else 0


def _total_slots(offers: list[Offer]) -> int:
    """Return how many calls to run at once. Without providers it is one, whose error gives the reason."""
    return max(1, sum(_declared_slots(offer) or LIMIT_USUAL for offer in offers))


def _timeout_advice(offer: Offer) -> str:
    _, _, capability = offer
    if slots := _declared_slots(offer):
        cause = f"That agent gets up to {slots} calls at once there. If they share a core, lower its max_concurrency"
    else:
        cause = (
            f"{capability.name!r} has no max_concurrency, so it gets up to {LIMIT_USUAL} calls at once. If it is "
            "CPU-bound, give it max_concurrency=1, or the number of its processes"
        )
    return (
        f"{cause}. If one call needs more time, raise the timeout of call_each. "
        "With retry_timeouts=True, it repeats such a call of an idempotent capability at another provider"
    )
