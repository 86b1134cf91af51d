"""The calling side of ``node.call``: picks a provider, sends the request, and fails over if that is safe."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Container, Coroutine, Generator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from heapq import nlargest
from itertools import count
from math import inf
from typing import Any, Protocol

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
    RequestTimeout,
    UnknownMember,
)
from gossamer.mesh.base.retry_hints import is_fatal, rate_limit_s
from gossamer.mesh.core.extension import CATCH_UP_S, JOIN_S, Context
from gossamer.mesh.extensions.agents.breakers import Breakers
from gossamer.mesh.extensions.agents.conversation import Conversation
from gossamer.mesh.extensions.agents.directory import Directory, Offer
from gossamer.mesh.extensions.agents.errors import NoProvider, ProvidersBusy, RetryAfter
from gossamer.mesh.extensions.agents.large_values import Transfer, Transfers, as_message, pack, within_limit
from gossamer.mesh.extensions.agents.metrics import AgentMetrics
from gossamer.mesh.extensions.agents.provider_choice import LoadBalancer, Provider
from gossamer.mesh.extensions.agents.records import AgentEntry, may_call
from gossamer.mesh.extensions.agents.reserved_slots import STARVED_S
from gossamer.mesh.extensions.agents.results import Marked, as_type
from gossamer.mesh.extensions.agents.spaces import SPACE
from gossamer.mesh.extensions.agents.waiting import CURRENT_TRY, SERVES_STEP, CurrentTry
from gossamer.mesh.extensions.agents.wire import FULL, INVALID, RETRY_AFTER, SENT, Answer, Ask, as_body, handler_name
from gossamer.mesh.messaging.content.part import is_parts
from gossamer.mesh.messaging.content.received import Encoded
from gossamer.mesh.trust.policy import Need
from gossamer.transport.backoff import pause_after
from gossamer.transport.base import SECOND
from gossamer.transport.identity import NodeId, fingerprint

ASKED_MAX = 8  # providers that one call tries, refusals included
SUBSET_ABOVE = 64  # with more providers than this, a node prefers its own subset
COMPARED_MAX = 16  # providers whose scores one call compares, so that it costs the same however many there are
WAIT_S, WAIT_MAX_S = 0.05, 1.0  # before providers that were full are retried; doubled each time
LAST_ROUND_S = 0.2  # a call stops waiting this long before its deadline, so that the last refusals arrive in time
STEP_WAIT_MAX_S = 3600.0  # for a call without a timeout: the steps that wait may hold the very slots that they need
PAUSE_UNIT_S = 0.5  # see ``Breakers``; the longest pause is then about half of a call's default timeout
RETRIES = 2  # retries of a call whose answer was lost, when running it twice does no harm
SAFE = (NotReached, Busy, NoHandler, UnknownMember)  # the function did not run
FAILURES = (AnswerLost, RequestTimeout, HandlerFailed)  # these count against the provider

Key = tuple[NodeId, str]  # a provider: its node, and the agent there


class Selector(msgspec.Struct, frozen=True, kw_only=True):
    """Selects providers. ``version``, ``namespace`` and ``agent`` must match; ``tags`` as far as possible."""

    capability: str
    agent: str | None = None
    namespace: str = "default"
    version: str | None = None
    tags: Sequence[str] = ()
    conversation: Conversation | None = None
    key: str = ""  # an idempotency key
    is_external: bool = False  # for a client or a command, which may call all agents
    acting_for: str = ""  # see ``Ask``
    folder_versions: Container[str] | None = None  # versions that a job accepts: see ``JobVersions``

    def is_outdated(self, entry: AgentEntry) -> bool:
        return self.folder_versions is not None and entry.folder_version not in self.folder_versions

    def match(self, offer: Offer) -> float | None:
        """Return how well ``offer`` matches, from 0 to 1, or None if it is ruled out."""
        _, entry, capability = offer
        if self.version is not None and capability.version != str(self.version):
            return None
        if self.is_outdated(entry):
            return None
        if not self.tags:
            return 1.0
        return len({*self.tags} & {*entry.tags, *capability.tags}) / len({*self.tags})


class Assignment(Protocol):
    """Lets a ``call_each`` job distribute its calls among the providers. The job retries after ``ProvidersBusy``."""

    def allows(self, offer: Offer) -> bool:
        """Whether this provider may be asked now. If not, it counts as full."""

    def assign(self, offer: Offer) -> None:
        """Note that this provider is asked now, instead of any earlier one."""

    def on_rate_limit(self, pause_s: float) -> None:
        """Note that a provider accepts no call for that long."""

    def is_only_call(self) -> bool:
        """Whether the job has no other call under way."""

    def marked(self, ask: Ask) -> Ask:
        """Return ``ask`` with the flags of the job, for the provider that was assigned last."""


@dataclass(slots=True)
class _Attempts:
    """The attempts of one call so far."""

    asked: set[Key] = field(default_factory=set)
    full: set[Key] = field(default_factory=set)  # providers that refused the call
    refusals: list[str] = field(default_factory=list)
    rate_limits_s: tuple[float, ...] = ()  # the pauses of those providers that have refused because of a rate limit
    failed: MeshError | None = None
    repeated: int = 0
    is_patient: bool = False  # it would rather wait than go to a provider that keeps failing
    assignment: Assignment | None = None
    step_try: CurrentTry | None = None  # the try that makes the call
    waits_until: float = -inf  # deadline for waiting while all providers are full
    reserve_max_s: float = 0.0  # the wait ends at most this much earlier, to leave time for the answer
    rounds: int = 0  # rounds in which all providers were full
    waited_s: float = 0.0  # the pauses between those rounds
    # It waits for a reserved slot or the end of a rate limit. Either may come just before the deadline.
    needs_full_timeout: bool = False
    extra_s: float = 0.0  # the part of the wait that does not count for the timeout of a request

    @property
    def is_starved_step(self) -> bool:
        return self.step_try is not None and self.waited_s >= STARVED_S

    def refused(self, key: Key, reason: str) -> None:
        self.full.add(key)
        self.refusals.append(reason)

    def on_full(self, key: Key, answer: Answer) -> None:
        """Record a refusal that the provider has sent."""
        self.refused(key, str(answer.value))
        if answer.is_reserved:
            self.needs_full_timeout = True
        if (pause_s := answer.rate_limit_s) is not None:
            self.needs_full_timeout = True
            self.rate_limits_s += (pause_s,)
            if self.assignment is not None:
                self.assignment.on_rate_limit(pause_s)

    async def pause(self, seconds: float) -> None:
        """Wait before the next round. If a stop interrupts this, the step can tell that the function has not run."""
        if self.step_try is not None:
            self.step_try.on_provider_wait(seconds)
            self.step_try.is_refused = not self.repeated
        await asyncio.sleep(seconds)
        if self.step_try is not None:
            self.step_try.is_refused = False
        self.waited_s += seconds

    def allow_withdrawal(self) -> None:
        """Let the step end this call by raising an error, unless the function may have run."""
        if self.step_try is not None and self.step_try.on_all_refused is not None and not self.repeated:
            self.step_try.on_all_refused()

    def begin_round(self) -> None:
        """Allow the providers to be asked again, except where the function may have run."""
        if self.repeated:
            self.asked -= self.full
        else:
            self.asked.clear()
            self.failed = None
        self.full.clear()
        self.refusals.clear()
        self.rate_limits_s = ()


class Caller:
    """Sends the calls of one node. ``provider_choice`` scores the providers by the results of these calls."""

    def __init__(self, context: Context, directory: Directory, metrics: AgentMetrics) -> None:
        self._metrics = metrics
        self._context, self._node, self._directory = context, context.node, directory
        self._rng, self._clock = context.rng("agents"), context.clock
        self.balancer = LoadBalancer[Key](context.config.score_weights)
        self.job_numbers = count(1)
        self.jobs: set[Callable[[Key], bool]] = set()  # for each job: whether it can spare a slot of a provider
        self._breakers = Breakers[Key](PAUSE_UNIT_S)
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
        tries = self._begin(timeout) if assignment is None else _Attempts(is_patient=True, assignment=assignment)
        if self._is_new:
            await self._wait_for_directory(selector, timeout)
        while True:
            offer = self._choose(selector, tries) or await self._wait_for_slot(selector, tries)
            if tries.step_try is not None:
                tries.allow_withdrawal()
            node, entry, capability = offer
            left = None if deadline is None else max(0.001, deadline + tries.extra_s - self._clock())
            if isinstance(timeout, DefaultLimit):
                left = ONCE_CALL_S.get() or left
            started_ns, transfer = self._record_start(offer), self._transfers.open()
            try:
                name = handler_name(entry.namespace, entry.name, capability.name)
                body = self._body(node, selector, arguments, transfer, tries)
                answer = msgspec.convert(await self._node.request(node, name, body, timeout=left, key=key), Answer)
                if answer.code == SENT:
                    answer = msgspec.structs.replace(answer, value=_received(transfer, offer))
            except (MeshError, msgspec.ValidationError) as failed:
                self._record_end(offer, started_ns, failed)
                self._check_retry(offer, tries, failed, retries)
                self._allow_wait(selector, offer, tries, failed, deadline)
            except BaseException:
                self._record_end(offer, started_ns, None)
                if selector.conversation is not None:
                    selector.conversation.interrupted = True
                raise
            else:
                self._record_end(offer, started_ns, answer)
                if answer.code == FULL:
                    self.balancer.on_full(key_of(offer), answer.job_calls, asyncio.get_running_loop().time())
                    tries.on_full(key_of(offer), answer)
                    continue
                return _result(self._value(offer, selector, answer), answer.is_parts, returns, selector)
            finally:
                self._transfers.close(transfer)

    def _begin(self, timeout: float | None) -> _Attempts:
        """Start a call. In a step it waits for a slot; elsewhere it fails at once, so that programs can shed load."""
        step_try = CURRENT_TRY.get()
        if step_try is None:
            return _Attempts()
        step_left_s = step_try.deadline - asyncio.get_running_loop().time()
        wait_s = min(step_left_s, STEP_WAIT_MAX_S if timeout is None else timeout)
        return _Attempts(
            is_patient=True, step_try=step_try, waits_until=self._clock() + wait_s, reserve_max_s=wait_s / 2
        )

    async def _wait_for_slot(self, selector: Selector, tries: _Attempts) -> Offer:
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
            if offer := self._choose(selector, tries):
                if tries.needs_full_timeout and tries.step_try is not None:
                    tries.extra_s = tries.waited_s
                    tries.step_try.restart(asyncio.get_running_loop().time())
                return offer
        if tries.step_try is not None and tries.rounds:
            tries.step_try.renew(asyncio.get_running_loop().time())
        raise self._refusal(selector, tries)

    def _wait_left_s(self, tries: _Attempts) -> float:
        """Return the time left to wait. A later slot would waste work, and turn ``ProvidersBusy`` into a timeout."""
        usual_s = self.balancer.best_latency_s(tries.full)
        return tries.waits_until - min(usual_s, tries.reserve_max_s) - LAST_ROUND_S - self._clock()

    async def _wait_for_directory(self, selector: Selector, timeout: float | None) -> None:
        """Wait for the agent directory, which a node that has just started may not have received yet."""
        await self._context.progress.wait_until(lambda: self._offers(selector) or not self._is_new, timeout)

    @property
    def _is_new(self) -> bool:
        return self._context.joining.awaits("announcements", SPACE) or self._context.joining.awaits("required member")

    def stream(self, selector: Selector, arguments: Any, returns: Any = None, timeout: float | None = None) -> Answers:
        """Return the items that one provider yields. ``timeout`` limits only the wait for a slot."""
        self._metrics.calls_made.add()
        return Answers(self, self._attributed(selector), arguments, returns, timeout)

    def explain(self, selector: Selector) -> list[dict[str, Any]]:
        """List each provider with the parts of its score, the best one first."""
        usable = {key_of(each): each for each in self.usable(selector)}
        scores = self.balancer.scores(self._providers(usable, selector), self._now())
        scores.sort(key=lambda score: usable[score.provider.key][1].is_outdated)
        rows = [
            {"agent": each.provider.key[1], "node": str(each.provider.key[0]), "score": round(each.total, 3),
             "performance": round(each.performance, 3), "match": round(each.provider.match, 3),
             "free": round(each.free, 3), "reason": ""}
            for each in scores
        ]  # fmt: skip
        for offer in self._offers(selector):
            if (key := key_of(offer)) not in usable:
                rows.append({
                    "agent": key[1], "node": str(key[0]), "score": 0.0, "performance": 0.0, "match": 0.0, "free": 0.0,
                    "reason": self._reason_unusable(selector, offer),
                })  # fmt: skip
        return rows

    # -- choosing ----------------------------------------------------------------------------------------------------

    def _offers(self, selector: Selector) -> list[Offer]:
        return self._directory.offers(selector.namespace, selector.capability, selector.agent)

    def _choose(self, selector: Selector, tries: _Attempts) -> Offer | None:
        """Return the next provider to ask in this round, if there is one."""
        if selector.key:
            return self._choose_by_key(selector, tries)
        usable = (not tries.asked and self._subset(selector)) or self.usable(selector)
        left = {key: each for each in usable if (key := key_of(each)) not in tries.asked}
        if len(left) > 1:
            left = {key: each for key, each in left.items() if not self._is_stopping(key[0])} or left
        paused = self._paused(selector, usable, tries)
        if tries.is_patient:
            left = self._worth_asking(left, paused, tries)
        elif paused:
            left = {key: offer for key, offer in left.items() if key not in paused} or left
        if not left or len(tries.asked) >= ASKED_MAX:
            return None
        if selector.conversation is not None and selector.conversation.provider in left:
            key = selector.conversation.provider
        elif len(left) == 1:
            (key,) = left
        else:
            current = {key: offer for key, offer in left.items() if not offer[1].is_outdated}
            providers = self._providers(current or left, selector)
            if len(providers) > COMPARED_MAX:  # the best matches; ties are broken at random
                providers = nlargest(COMPARED_MAX, providers, key=lambda each: (each.match, self._rng.random()))
            key = self.balancer.choose(providers, self._now(), self._rng)
        tries.asked.add(key)
        if tries.assignment is not None:
            tries.assignment.assign(left[key])
        return left[key]

    def _choose_by_key(self, selector: Selector, tries: _Attempts) -> Offer | None:
        """Return the provider that the key selects by rendezvous hashing, unless it was asked in this round.

        Only that one can have the answer of an earlier call. So it is asked even if it is full, not ready or suspected.
        """
        last_turn = selector.conversation and selector.conversation.provider

        def rank(offer: Offer) -> tuple[bool, float | None, bytes]:
            node, agent = key_of(offer)
            weight = fingerprint(bytes(node), agent.encode(), str(selector.key).encode())
            return (node, agent) == last_turn, selector.match(offer), weight

        offers = self._offers(selector)
        present = [offer for offer in offers if self._context.is_present(offer[0]) and self._fits(selector, offer)]
        for offer in sorted(present, key=rank, reverse=True):
            if key_of(offer) not in tries.asked:
                tries.asked.add(key_of(offer))
                return offer
            # One that is leaving has no answer if it has refused, and will not run the call later either.
            node, entry, _ = offer
            if entry.state == "active" and not self._is_stopping(node):
                break
        return None

    def _paused(self, selector: Selector, usable: list[Offer], tries: _Attempts) -> set[Key]:
        """Return the providers that keep failing, and are not due for a trial."""
        work = selector.namespace, selector.capability
        if not self._breakers.has_failures(work) or not self.balancer.weights.performance:
            return set()
        failing = self._breakers.failing(work, [*map(key_of, usable)], self._clock())
        if selector.conversation is not None:
            failing -= {selector.conversation.provider}  # it stays with its agent
        # A step has few tries, and must not spend them on trials.
        if tries.step_try is not None and tries.step_try.is_retry:
            return failing
        now = self._clock()
        return {key for key in failing if self.balancer.in_flight(key) or self._breakers.is_paused(work, key, now)}

    def _worth_asking(self, offers: dict[Key, Offer], paused: set[Key], tries: _Attempts) -> dict[Key, Offer]:
        """Leave out the paused providers, and those that this node's own calls fill. They count as full."""
        found = {}
        for key, offer in offers.items():
            entry = offer[1]
            if key in paused:
                reason = f"the last calls of the agent {entry.name!r} have failed"
            elif entry.limit and self.balancer.in_flight(key) >= entry.limit and not self._may_claim(key, tries):
                reason = f"the agent {entry.name!r} is at its limit of open calls"
            elif tries.assignment is not None and not tries.assignment.allows(offer):
                reason = f"the agent {entry.name!r} already has its share of this job's calls"
            else:
                found[key] = offer
                continue
            if key not in tries.full:
                tries.refused(key, reason)
        return found

    def _may_claim(self, key: Key, tries: _Attempts) -> bool:
        """Whether to ask a provider that this node's own calls fill, since only a request reserves a slot."""
        has_no_slot = tries.is_starved_step if tries.assignment is None else tries.assignment.is_only_call()
        return has_no_slot and any(can_spare(key) for can_spare in self.jobs)

    def _refusal(self, selector: Selector, tries: _Attempts) -> MeshError:
        """Return the error of a call that no provider is left for. Raises ``AccessDenied``."""
        self._context.rights.require(Need("capability", selector.capability, selector.namespace))
        if tries.failed is not None:
            # One provider that has just stopped must not end a job while the others are merely full.
            may_wait = tries.assignment is not None and tries.full and is_unavailable(tries.failed)
            if not may_wait:
                return tries.failed
        offers = self._offers(selector)
        if not offers:
            self._metrics.no_provider += 1
            return self._context.joining.explained(NoProvider(selector.capability, selector.namespace, selector.agent))
        reasons = tries.refusals or [self._reason_unusable(selector, each) for each in offers]
        self._metrics.providers_busy += 1
        busy = ProvidersBusy(selector.capability, reasons)
        if not any(may_call(self._own(selector), entry) for _, entry, _ in offers):
            refusal = f"no agent accepts a call of {selector.capability!r} from this node: {'; '.join(reasons)}"
            busy.args = (f"{refusal}. No handler ran; change the agent's `callers`, or the crew's topology",)
        if len(tries.rate_limits_s) == len(reasons):
            busy._rate_limit_s = min(tries.rate_limits_s)
        return busy

    def _is_stopping(self, node: NodeId) -> bool:
        return (peer := self._context.peers.get(node)) is not None and peer.status == "stopping"

    def _subset(self, selector: Selector) -> list[Offer]:
        """Of very many equal providers, return the first few that this node is not calling now; otherwise none.

        Each node has its own order. So a call need not score all providers, and usually finds its link open. Concurrent
        calls use further ones.
        """
        offers = self._offers(selector)
        if len(offers) <= SUBSET_ABOVE or selector.tags or selector.conversation is not None:
            return []
        peers, found = self._context.peers, list[Offer]()
        for each in offers:
            if each[1].is_outdated:
                continue
            peer = peers.get(each[0])
            if peer and peer.state == "alive" and not peer.status and not self.balancer.in_flight(key_of(each)):
                found += self.usable(selector, [each])
                if len(found) == COMPARED_MAX:
                    return found
        return []

    def usable(self, selector: Selector, among: list[Offer] | None = None) -> list[Offer]:
        """Return the matching offers of agents that accept calls: on live nodes, or else on suspected ones."""
        offers: dict[str, list[Offer]] = {"alive": [], "suspect": []}
        for each in among or self._offers(selector):
            node, entry, _ = each
            member = self._context.peers.get(node)
            is_open = entry.is_ready and entry.state == "active"
            if is_open and member is not None and member.state in offers and self._fits(selector, each):
                offers[member.state].append(each)
        return offers["alive"] or offers["suspect"]

    def _fits(self, selector: Selector, offer: Offer) -> bool:
        return selector.match(offer) is not None and may_call(self._own(selector), offer[1])

    def _own(self, selector: Selector) -> list[AgentEntry]:
        """Return the agents of this node, on whose behalf it calls."""
        return [] if selector.is_external else self._directory.on_node(self._node.id)

    def _reason_unusable(self, selector: Selector, offer: Offer) -> str:
        node, entry, capability = offer
        member = self._context.peers.get(node)
        if member is None or member.state not in ("alive", "suspect"):
            return f"the node of the agent {entry.name!r} does not answer"
        if entry.state != "active":
            return f"the agent {entry.name!r} is in {entry.state}"
        if not may_call(self._own(selector), entry):
            return f"the agent {entry.name!r} may be called by {', '.join(entry.callers or ())} only"
        if entry.problem:
            return f"the agent {entry.name!r} is disconnected: {entry.problem}"
        if not entry.is_ready:
            return f"the agent {entry.name!r} is not ready"
        if selector.is_outdated(entry):
            return f"the agent {entry.name!r} runs {entry.folder_version}, which is not the latest push"
        if selector.match(offer) is None:
            return f"the agent {entry.name!r} offers version {capability.version}"
        return "a node that is suspected to be down is asked last"

    def _providers(self, offers: dict[Key, Offer], selector: Selector) -> list[Provider[Key]]:
        return [Provider(key, selector.match(each) or 0.0, each[1].limit) for key, each in offers.items()]

    # -- asking ------------------------------------------------------------------------------------------------------

    def _body(
        self, node: NodeId, selector: Selector, arguments: Any, transfer: Transfer, tries: _Attempts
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
            ask = replace(ask, knows_rate_limits=True, is_starved=tries.is_starved_step)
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
        if (message := as_message(as_body(ask), self._context.peers.get(node))) is not None:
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

    def _check_retry(self, offer: Offer, tries: _Attempts, failed: Exception, retries: int | None) -> None:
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
        self, selector: Selector, offer: Offer, tries: _Attempts, failed: Exception, deadline: float | None
    ) -> None:
        """Let a call that continues after ``failed`` wait for a provider, also outside of a step."""
        # The provider of a key will answer again, or else be reported down and replaced.
        awaits_provider = bool(selector.key) and not isinstance(failed, Busy | NoHandler)
        if awaits_provider:
            tries.refused(key_of(offer), str(failed))
        # After a failure without a key, the other providers will have free slots again.
        if (awaits_provider or tries.repeated) and tries.waits_until == -inf:
            tries.waits_until = self._clock() + STEP_WAIT_MAX_S if deadline is None else deadline

    def _record_start(self, offer: Offer) -> int:
        self.balancer.began(key_of(offer))
        self._breakers.began(_work(offer), key_of(offer), self._clock())
        return self._now()

    def _record_end(self, offer: Offer, started_ns: int, outcome: Answer | Exception | None) -> None:
        """Record the outcome for the provider: an ``Answer``, an error, or None if the caller gave up."""
        now, running = self._now(), outcome.running if isinstance(outcome, Answer) else None
        # ``Fatal`` blames the call, and a rate limit the service behind the provider.
        has_failed = isinstance(outcome, FAILURES) and rate_limit_s(outcome) is None and not is_fatal(outcome)
        has_succeeded = isinstance(outcome, Answer) and outcome.code not in (FULL, INVALID, RETRY_AFTER)
        took_ns = now - started_ns if has_failed or has_succeeded else None
        self.balancer.ended(key_of(offer), now, took_ns=took_ns, succeeded=has_succeeded, running=running)
        if has_failed:
            self._breakers.failed(_work(offer), key_of(offer), self._clock())
        elif has_succeeded:
            self._breakers.succeeded(_work(offer), key_of(offer))

    def pause_after(self, failures: int) -> float:
        """Return the backoff of a call that has found all providers full that many times."""
        return pause_after(failures, WAIT_S, WAIT_MAX_S, self._context.rng("backoff"))

    def _now(self) -> int:
        return int(self._clock() * SECOND)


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
        self._tries: _Attempts | None = None  # from the first read on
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
            self._offer = caller._choose(selector, tries) or await caller._wait_for_slot(selector, tries)
            node, entry, capability = self._offer
            name = handler_name(entry.namespace, entry.name, capability.name)
            self._transfer = caller._transfers.open()
            body = caller._body(node, selector, self._arguments, self._transfer, tries)
            self._items = caller._node.stream(node, name, body)
            self._started_ns, self._loop = caller._record_start(self._offer), asyncio.get_running_loop()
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
            self._caller._record_end(self._offer, self._started_ns, outcome)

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


def _work(offer: Offer) -> tuple[str, str]:
    """Return the name under which failures are counted: the namespace and the capability."""
    return offer[1].namespace, offer[2].name


def key_of(offer: Offer) -> Key:
    return offer[0], f"{offer[1].namespace}/{offer[1].name}"
