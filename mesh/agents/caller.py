"""Calls by capability: chooses a provider, sends the request, and tries the next provider if that is safe."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Generator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from heapq import nlargest
from random import Random
from typing import Any

import msgspec

from mesh import (
    AnswerLost,
    BodyInvalid,
    Busy,
    HandlerFailed,
    MeshError,
    Node,
    NodeId,
    NoHandler,
    NoProvider,
    NotReached,
    ProvidersBusy,
    RequestTimeout,
    UnknownMember,
)
from mesh.agents.conversation import Conversation
from mesh.agents.directory import Directory, Offer
from mesh.agents.provider_choice import LIMIT_USUAL, SECOND, Provider, Scheduler
from mesh.agents.records import Entry, may_call
from mesh.agents.values.plain import plain
from mesh.agents.wire import FULL, INVALID, Answer, Ask, as_body, handler_name

ASKED_MAX = 8  # providers that one call asks, refusals included
COMPARED_MAX = 16  # providers whose scores one call compares, so that it costs the same however many there are
WAIT_S, WAIT_MAX_S = 0.05, 1.0  # before providers that were full are retried; doubled each time
RETRIES = 2  # of a call whose answer was lost, when running it twice does no harm
SAFE = (NotReached, Busy, NoHandler, UnknownMember)  # the function did not run

Key = tuple[NodeId, str]  # a provider: its node, and the agent there


class Wish(msgspec.Struct, frozen=True, kw_only=True):
    """Selects providers. ``version``, ``namespace`` and ``agent`` must match; ``tags`` as far as possible."""

    capability: str
    agent: str | None = None
    namespace: str = "default"
    version: str | None = None
    tags: Sequence[str] = ()
    conversation: Conversation | None = None

    def match(self, offer: Offer) -> float | None:
        """Return how well ``offer`` matches, from 0 to 1, or None if it is ruled out."""
        _, entry, capability = offer
        if self.version is not None and capability.version != str(self.version):
            return None
        if not self.tags:
            return 1.0
        return len({*self.tags} & {*entry.tags, *capability.tags}) / len({*self.tags})


@dataclass(slots=True)
class _Tries:
    """The attempts of one call so far."""

    asked: set[Key] = field(default_factory=set)
    full: set[Key] = field(default_factory=set)  # those of them that refused
    refusals: list[str] = field(default_factory=list)
    failed: MeshError | None = None
    repeated: int = 0


class Caller:
    """Sends the calls of one node. ``provider_choice`` scores the providers by the results of these calls."""

    def __init__(self, node: Node, directory: Directory, rng: Random, clock: Callable[[], float]) -> None:
        self._node, self._directory, self._rng, self._clock = node, directory, rng, clock
        self.scheduler = Scheduler[Key]()

    async def call(
        self, wish: Wish, arguments: Any, *, timeout: float | None, retries: int | None, key: str = ""
    ) -> Any:
        """Return the answer of one provider.

        Raises ``NoProvider``, ``ProvidersBusy``, ``BodyInvalid``, and the errors of ``request``.
        """
        deadline = None if timeout is None else self._clock() + timeout
        tries, wait = _Tries(), WAIT_S
        while True:
            try:
                offer = self._next(wish, tries)
            except MeshError:
                is_late = deadline is not None and self._clock() + wait >= deadline
                if is_late or not tries.repeated or not tries.full:
                    raise
                await asyncio.sleep(wait)  # its first provider failed, and the others will have free slots again
                wait = min(2 * wait, WAIT_MAX_S)
                tries.asked -= tries.full
                tries.full.clear()
                continue
            node, entry, capability = offer
            left = None if deadline is None else max(0.001, deadline - self._clock())
            began = self._began(offer)
            try:
                raw = await self._node.request(
                    node, handler_name(entry.namespace, entry.name, capability.name), self._body(wish, arguments),
                    timeout=left, key=key,
                )  # fmt: skip
                answer = msgspec.convert(raw, Answer)
            except (MeshError, msgspec.ValidationError) as failed:
                self._ended(offer, began, failed)
                self._judge(offer, tries, failed, retries)
            except BaseException:
                self._ended(offer, began, None)
                if wish.conversation is not None:
                    wish.conversation.interrupted = True
                raise
            else:
                self._ended(offer, began, answer)
                if answer.code == FULL:
                    tries.full.add(_key(offer))
                    tries.refusals.append(str(answer.value))
                    continue
                return self._value(offer, wish, answer)

    def stream(self, wish: Wish, arguments: Any) -> Answers:
        """Return the items that one provider yields."""
        return Answers(self, wish, arguments)

    def explain(self, wish: Wish) -> list[dict[str, Any]]:
        """List each provider with the parts of its score, the best one first."""
        offers = {_key(each): each for each in self._directory.offers(wish.namespace, wish.capability, wish.agent)}
        usable = {_key(each): each for each in self._usable(wish)}
        scores = self.scheduler.scores(self._providers(usable, wish), self._now())
        rows = [
            {"agent": each.provider.key[1], "node": str(each.provider.key[0]), "score": round(each.total, 3),
             "performance": round(each.performance, 3), "match": round(each.match, 3), "free": round(each.free, 3),
             "reason": ""}
            for each in scores
        ]  # fmt: skip
        for key, offer in offers.items():
            if key not in usable:
                rows.append({
                    "agent": key[1], "node": str(key[0]), "score": 0.0, "performance": 0.0, "match": 0.0, "free": 0.0,
                    "reason": self._why_not(wish, offer),
                })  # fmt: skip
        return rows

    def capacity(self, wish: Wish) -> int:
        """Return how many concurrent calls the providers accept, at least one."""
        return max(1, sum(entry.limit or LIMIT_USUAL for _, entry, _ in self._usable(wish)))

    # -- choosing ----------------------------------------------------------------------------------------------------

    def _next(self, wish: Wish, tries: _Tries) -> Offer:
        """Choose the next provider. Raises an error if none is left."""
        left = {key: each for each in self._usable(wish) if (key := _key(each)) not in tries.asked}
        if not left or len(tries.asked) >= ASKED_MAX:
            if tries.failed is not None:
                raise tries.failed
            offers = self._directory.offers(wish.namespace, wish.capability, wish.agent)
            if not offers:
                raise NoProvider(wish.capability, wish.namespace, wish.agent)
            reasons = tries.refusals or [self._why_not(wish, each) for each in offers]
            raise ProvidersBusy(wish.capability, reasons)
        if wish.conversation is not None and wish.conversation.provider in left:
            key = wish.conversation.provider
        elif len(left) == 1:
            (key,) = left
        else:
            providers = self._providers(left, wish)
            if len(providers) > COMPARED_MAX:  # the best matches; ties are broken at random
                providers = nlargest(COMPARED_MAX, providers, key=lambda each: (each.match, self._rng.random()))
            key = self.scheduler.order(providers, self._now(), self._rng)[0].provider.key
        tries.asked.add(key)
        return left[key]

    def _usable(self, wish: Wish) -> list[Offer]:
        """Return the matching offers of agents that accept calls: on live nodes, or else on suspected ones."""
        offers: dict[str, list[Offer]] = {"alive": [], "suspect": []}
        for each in self._directory.offers(wish.namespace, wish.capability, wish.agent):
            node, entry, _ = each
            member = self._directory.member(node)
            is_open = entry.is_ready and entry.state == "active" and may_call(self._own(), entry)
            if is_open and member is not None and member.state in offers and wish.match(each) is not None:
                offers[member.state].append(each)
        return offers["alive"] or offers["suspect"]

    def _own(self) -> list[Entry]:
        """Return the agents of this node, on whose behalf it calls."""
        return self._directory.on_node(self._node.id)

    def _why_not(self, wish: Wish, offer: Offer) -> str:
        node, entry, capability = offer
        member = self._directory.member(node)
        if member is None or member.state not in ("alive", "suspect"):
            return f"the node of {entry.name!r} does not answer"
        if entry.state != "active":
            return f"the agent {entry.name!r} is in {entry.state}"
        if not may_call(self._own(), entry):
            return f"the agent {entry.name!r} may be called by {', '.join(entry.callers or ())} only"
        if not entry.is_ready:
            return f"the agent {entry.name!r} is not ready"
        if wish.match(offer) is None:
            return f"the agent {entry.name!r} offers version {capability.version}"
        return "a node that is suspected to be down is asked last"

    def _providers(self, offers: dict[Key, Offer], wish: Wish) -> list[Provider[Key]]:
        return [Provider(key, wish.match(each) or 0.0, each[1].limit) for key, each in offers.items()]

    # -- asking ------------------------------------------------------------------------------------------------------

    def _body(self, wish: Wish, arguments: Any) -> list[Any]:
        talk = wish.conversation
        if talk is not None and not talk.id:
            talk.id = f"{self._rng.getrandbits(128):032x}"
        if talk is None:
            return as_body(Ask(plain(arguments)))
        talk.sent = len(talk.observed)
        return as_body(Ask(plain(arguments), talk.id, talk.saved, plain(talk.observed), talk.interrupted))

    def _value(self, offer: Offer, wish: Wish, answer: Answer) -> Any:
        """Return the function's result. Raises ``BodyInvalid``."""
        if answer.code == INVALID:
            raise BodyInvalid(offer[0], offer[2].name, str(answer.value))
        if (talk := wish.conversation) is not None:
            talk.provider = _key(offer)
            talk.answered()
            if answer.saved:
                talk.saved = answer.saved[0]
        return answer.value

    def _judge(self, offer: Offer, tries: _Tries, failed: Exception, retries: int | None) -> None:
        """Return if another provider may be asked after ``failed``; else raise it."""
        if isinstance(failed, msgspec.ValidationError):
            raise HandlerFailed(offer[0], offer[2].name, f"its answer cannot be read: {failed}") from None
        assert isinstance(failed, MeshError)
        tries.failed = failed
        if isinstance(failed, SAFE):
            return
        may = retries if retries is not None else RETRIES if offer[2].idempotent else 0
        if isinstance(failed, HandlerFailed) and retries is None:
            raise failed  # it would most likely fail elsewhere too
        if isinstance(failed, AnswerLost | HandlerFailed) and tries.repeated < may:
            tries.repeated += 1
            return
        raise failed

    def _began(self, offer: Offer) -> int:
        self.scheduler.began(_key(offer))
        return self._now()

    def _ended(self, offer: Offer, began: int, outcome: Answer | Exception | None) -> None:
        """Record the outcome for the provider: an ``Answer``, an error, or None if the caller gave up."""
        now, running = self._now(), outcome.running if isinstance(outcome, Answer) else None
        has_worked = isinstance(outcome, AnswerLost | RequestTimeout | HandlerFailed) or (
            isinstance(outcome, Answer) and outcome.code != FULL
        )
        self.scheduler.ended(
            _key(offer), now, took_ns=now - began if has_worked else None, is_well=isinstance(outcome, Answer),
            running=running,
        )  # fmt: skip

    def _now(self) -> int:
        return int(self._clock() * SECOND)


class Answers:
    """The items of a streamed call: ``async for item in node.call(…, stream=True)``.

    The call moves to another provider only before the first item. A cancelled read, for example after a timeout, loses
    no item. Awaiting this object returns the object itself.
    """

    def __init__(self, caller: Caller, wish: Wish, arguments: Any) -> None:
        self._caller, self._wish, self._arguments = caller, wish, arguments
        self._tries = _Tries()
        self._items: AsyncGenerator[Any, None] | None = None  # of the current provider
        self._answer: Answer | None = None  # its first item, which confirms that it accepted the call
        self._is_over = False

    def __aiter__(self) -> Answers:
        return self

    def __await__(self) -> Generator[Any, None, Answers]:
        yield from ()
        return self

    async def __anext__(self) -> Any:
        if self._is_over:
            raise StopAsyncIteration
        try:
            while self._answer is None or self._items is None:
                await self._ask()
            item = await anext(self._items)
            if (talk := self._wish.conversation) is None:
                return item
            match item:
                case [item]:
                    return item
                case [None, saved]:
                    talk.saved = saved
                case _:
                    raise HandlerFailed(self._offer[0], self._offer[2].name, "an item of its answer cannot be read")
            return await anext(self._items)  # there is none
        except RuntimeError:
            raise  # another read is in progress, and continues
        except Exception as ended:
            self._is_over = True
            self._leave(self._answer if isinstance(ended, StopAsyncIteration) else ended)
            raise

    async def _ask(self) -> None:
        """Wait until a provider accepts or refuses the call. Raises an error if no other one may be tried."""
        caller, tries = self._caller, self._tries
        if self._items is None:
            self._offer = node, entry, capability = caller._next(self._wish, tries)
            name = handler_name(entry.namespace, entry.name, capability.name)
            self._items = caller._node.stream(node, name, caller._body(self._wish, self._arguments))
            self._began, self._loop = caller._began(self._offer), asyncio.get_running_loop()
        try:
            answer = msgspec.convert(await anext(self._items, None), Answer)
        except (*SAFE, AnswerLost, msgspec.ValidationError) as failed:
            self._leave(failed)
            caller._judge(self._offer, tries, failed, None)
            return
        if answer.code == FULL:
            self._leave(answer)
            tries.refusals.append(str(answer.value))
            return
        caller._value(self._offer, self._wish, answer)
        self._answer = answer

    def _leave(self, outcome: Answer | Exception | None) -> None:
        """Record that the call to the current provider has ended, or is no longer read."""
        if self._items is not None:
            self._items = None
            self._caller._ended(self._offer, self._began, outcome)

    async def aclose(self) -> None:
        """Stop reading, and cancel the agent's function."""
        if self._items is not None:
            await self._items.aclose()
            if self._wish.conversation is not None:
                self._wish.conversation.interrupted = True
        self._is_over = True
        self._leave(self._answer)

    def __del__(self) -> None:
        if self._items is not None:
            with suppress(RuntimeError):  # its loop is closed, so there is nothing left to update
                self._loop.call_soon_threadsafe(self._leave, self._answer)


def _key(offer: Offer) -> Key:
    """Return the key of a provider: its node, and the agent on it."""
    return offer[0], f"{offer[1].namespace}/{offer[1].name}"
