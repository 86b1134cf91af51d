"""Chooses the provider that a call asks next, and explains why the others cannot be asked.

The candidates come from ``directory``. ``breakers`` pauses those that keep failing, and ``load_balancer`` scores the
rest. Both learn from the outcomes that ``caller`` records here. Nothing in this module sends a request or waits.
"""

from collections.abc import Callable, Container, Sequence
from heapq import nlargest
from typing import Any

import msgspec

from gossamer.mesh.base.errors import AnswerLost, HandlerFailed, MeshError, RequestTimeout
from gossamer.mesh.base.retry_hints import is_fatal, rate_limit_s
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.agents.attempts import Attempts
from gossamer.mesh.extensions.agents.breakers import Breakers
from gossamer.mesh.extensions.agents.conversation import Conversation
from gossamer.mesh.extensions.agents.directory import Directory, Key, Offer, key_of
from gossamer.mesh.extensions.agents.errors import NoProvider, ProvidersBusy
from gossamer.mesh.extensions.agents.load_balancer import LoadBalancer, Provider
from gossamer.mesh.extensions.agents.metrics import AgentMetrics
from gossamer.mesh.extensions.agents.records import AgentEntry, may_call
from gossamer.mesh.extensions.agents.wire import FULL, INVALID, RETRY_AFTER, Answer
from gossamer.transport.base import SECOND
from gossamer.transport.identity import NodeId, fingerprint

ASKED_MAX = 8  # providers that one call tries, refusals included
SUBSET_ABOVE = 64  # with more providers than this, a node prefers its own subset
COMPARED_MAX = 16  # providers whose scores one call compares, so that it costs the same however many there are
PAUSE_UNIT_S = 0.5  # see ``Breakers``; the longest pause is then about half of a call's default timeout
FAILURES = (AnswerLost, RequestTimeout, HandlerFailed)  # these count against the provider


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


class Chooser:
    """Chooses the providers for the calls of one node."""

    def __init__(self, context: Context, directory: Directory, metrics: AgentMetrics) -> None:
        self._context = context
        self._directory = directory
        self._metrics = metrics
        self._rng = context.rng("agents")
        self._clock = context.clock
        self.balancer = LoadBalancer[Key](context.config.score_weights)
        self.jobs: set[Callable[[Key], bool]] = set()  # for each job: whether it can spare a slot of a provider
        self._breakers = Breakers[Key](PAUSE_UNIT_S)

    def offers(self, selector: Selector) -> list[Offer]:
        """Return all offers of the selected capability, also those that cannot be used now."""
        return self._directory.offers(selector.namespace, selector.capability, selector.agent)

    def choose(self, selector: Selector, tries: Attempts) -> Offer | None:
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

    def _choose_by_key(self, selector: Selector, tries: Attempts) -> Offer | None:
        """Return the provider that the key selects by rendezvous hashing, unless it was asked in this round.

        Only that one can have the answer of an earlier call. So it is asked even if it is full, not ready or suspected.
        """
        last_turn = selector.conversation and selector.conversation.provider

        def rank(offer: Offer) -> tuple[bool, float | None, bytes]:
            node, agent = key_of(offer)
            weight = fingerprint(bytes(node), agent.encode(), str(selector.key).encode())
            return (node, agent) == last_turn, selector.match(offer), weight

        offers = self.offers(selector)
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

    def _paused(self, selector: Selector, usable: list[Offer], tries: Attempts) -> set[Key]:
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

    def _worth_asking(self, offers: dict[Key, Offer], paused: set[Key], tries: Attempts) -> dict[Key, Offer]:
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

    def _may_claim(self, key: Key, tries: Attempts) -> bool:
        """Whether to ask a provider that this node's own calls fill, since only a request reserves a slot."""
        has_no_slot = tries.is_starved_step if tries.assignment is None else tries.assignment.is_only_call()
        return has_no_slot and any(can_spare(key) for can_spare in self.jobs)

    def _is_stopping(self, node: NodeId) -> bool:
        return (peer := self._context.peers.get(node)) is not None and peer.status == "stopping"

    def _subset(self, selector: Selector) -> list[Offer]:
        """Of very many equal providers, return the first few that this node is not calling now; otherwise none.

        Each node has its own order. So a call need not score all providers, and usually finds its link open. Concurrent
        calls use further ones.
        """
        offers = self.offers(selector)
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
        for each in among or self.offers(selector):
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
        return [] if selector.is_external else self._directory.on_node(self._context.node.id)

    def _providers(self, offers: dict[Key, Offer], selector: Selector) -> list[Provider[Key]]:
        return [Provider(key, selector.match(each) or 0.0, each[1].limit) for key, each in offers.items()]

    # -- explanations --------------------------------------------------------------------------------------------------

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
        for offer in self.offers(selector):
            if (key := key_of(offer)) not in usable:
                rows.append({
                    "agent": key[1], "node": str(key[0]), "score": 0.0, "performance": 0.0, "match": 0.0, "free": 0.0,
                    "reason": self._reason_unusable(selector, offer),
                })  # fmt: skip
        return rows

    def refusal(self, selector: Selector, tries: Attempts) -> MeshError:
        """Return the error that explains why no provider is left for a call: ``NoProvider`` or ``ProvidersBusy``."""
        offers = self.offers(selector)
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

    # -- outcomes ------------------------------------------------------------------------------------------------------

    def record_start(self, offer: Offer) -> int:
        """Record that the provider is asked now. Return the time, which ``record_end`` takes."""
        self.balancer.began(key_of(offer))
        self._breakers.began(_work(offer), key_of(offer), self._clock())
        return self._now()

    def record_end(self, offer: Offer, started_ns: int, outcome: Answer | Exception | None) -> None:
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

    def _now(self) -> int:
        return int(self._clock() * SECOND)


def _work(offer: Offer) -> tuple[str, str]:
    """Return the name under which failures are counted: the namespace and the capability."""
    return offer[1].namespace, offer[2].name
