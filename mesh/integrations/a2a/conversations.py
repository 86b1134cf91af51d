"""Stores the state of conversations, so that the next turn may come through any gateway.

A client may use one context for several agents, and each has its own value there. The first one is stored under the id
of the conversation, where data format 2 has it, and the others under ``ID/AGENT``.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any
from weakref import WeakValueDictionary

import msgspec
from google.protobuf.timestamp_pb2 import Timestamp

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.agents.conversation import Conversation
from gossamer.mesh.integrations.a2a.request_info import RequestInfo
from gossamer.mesh.integrations.a2a.task_origins import SPACE
from gossamer.mesh.integrations.gateway.base.mesh_access import CALL_S, NodeAccess, Offer

KEY = "talk/"
ARRIVES_S = 0.5
CONVERSATIONS_MAX = 1000  # saved values, each of at most 256 KiB; see ``excess``
PRUNE_EVERY = 50  # a gateway checks that limit after this many writes

log = escaping_logger("gossamer.gateway")


class TurnsOverlap(MeshError):
    """Two turns of one conversation ran concurrently, and this one was rejected."""


class Conversations:
    """Stores conversations in a space that all gateways share. One that saves no value costs nothing."""

    def __init__(self, context: Context) -> None:
        self._space = context.space(SPACE)
        self._count = 0  # number of values that were written
        self._locks = WeakValueDictionary[tuple[str, str], asyncio.Lock]()  # bounded by the open requests

    def id_of(self, info: RequestInfo, context_id: str) -> str:
        """Return the id of a caller's conversation. One that it began under its former name keeps its id."""
        id = info.name_for("talk", context_id)
        former_id = info.former_name_for("talk", context_id)
        if former_id is None or self._space.get(KEY + id) is not None:
            return id
        stored = self._space.get(KEY + former_id)
        # A value of format 2 has no caller. A later value may be that of a caller who has the former name now.
        is_own = isinstance(stored, dict) and stored.get("caller") in (None, _caller_of(info.access))
        return former_id if is_own else id

    @asynccontextmanager
    async def turn(self, id: str, offer: Offer, access: NodeAccess) -> AsyncIterator[Conversation]:
        """Yield the conversation ``id`` as this skill's agent last saved it, and store what the turn saves.

        Raises ``TurnsOverlap`` if that would overwrite what another turn has saved meanwhile.
        """
        async with self._in_order(id, offer):
            key, stored = self._find(id, offer, is_one=bool(access.scope.agent))
            conversation = Conversation(id, stored.get("saved"))
            if stored:  # as with ``node.call``, another agent gets the value only if this one takes no call
                same = (it for it in access.agents(offer.name) if it.name == stored.get("agent") and not it.stale)
                conversation.provider = next(((it.node.id, f"{it.namespace}/{it.name}") for it in same), None)
            yield conversation
            if conversation.saved == stored.get("saved") or conversation.provider is None:
                return
            agent = conversation.provider[1].removeprefix(f"{access.scope.namespace}/")
            first = self._space.get(KEY + id)
            is_free = first is None or first.get("agent", agent) == agent
            key = key or (KEY + id if is_free else f"{KEY}{id}/{agent}")
            if self._space.get(key, stored) != stored:
                raise TurnsOverlap(
                    "the function has run, but what it saved was dropped, since another message has changed this "
                    "conversation meanwhile. Send the message again, and wait for each reply before you send the next"
                )
            caller = _caller_of(access)
            await self._keep(key, {"saved": conversation.saved, "agent": agent, "skill": offer.name, "caller": caller})

    @asynccontextmanager
    async def _in_order(self, id: str, offer: Offer) -> AsyncIterator[None]:
        """Wait for the earlier turns of a skill that may save. Other skills do not wait, since one may stop it."""
        lock = self._locks.setdefault((id, offer.name), asyncio.Lock()) if offer.takes_call else asyncio.Lock()
        try:
            async with asyncio.timeout(CALL_S):
                await lock.acquire()
        except TimeoutError:
            raise TurnsOverlap(
                f"earlier messages of this conversation are still running after {CALL_S:g} s. Nothing was sent; send "
                "the message again after their replies"
            ) from None
        try:
            yield
        finally:
            lock.release()

    def _find(self, id: str, offer: Offer, *, is_one: bool) -> tuple[str, dict[str, Any]]:
        """Return the key and the value of an agent with this skill, or else of one that had it and is offline."""
        keys = [KEY + id] if is_one else [each for each in self._space.live_keys() if each.startswith(KEY + id)]
        held = [(each, value) for each in keys if isinstance(value := self._space.get(each), dict)]
        own = [each for each in held if each[1].get("agent") in offer.agents]
        left = [each for each in held if each[1].get("skill", offer.name) == offer.name]
        return max(own or left, key=lambda each: each[1]["at"], default=("", {}))

    async def _keep(self, key: str, value: dict[str, Any]) -> None:
        """Store a value, and wait briefly until the other gateways have it."""
        now = Timestamp()
        now.GetCurrentTime()
        self._space.register(key).set(
            msgspec.to_builtins({**value, "at": now.ToMilliseconds()}, builtin_types=(bytes,))
        )
        self._count += 1
        if self._count % PRUNE_EVERY == 0:
            self._prune()
        with suppress(MeshError):
            await self._space.confirm("all", timeout=ARRIVES_S)

    def _prune(self) -> None:
        """Remove values if there are too many."""
        keys = [each for each in self._space.live_keys() if each.startswith(KEY)]
        if len(keys) > CONVERSATIONS_MAX:
            for caller, removed in excess({each: self._space.get(each, {}) for each in keys}).items():
                log.warning(
                    "the gateways keep %d conversations, so the %d oldest of the caller %r were removed",
                    CONVERSATIONS_MAX, len(removed), caller,
                )  # fmt: skip
                for each in removed:
                    self._space.delete(each)


def _caller_of(access: NodeAccess) -> str:
    return f"{access.scope.namespace}/{access.scope.caller}"


def excess(held: Mapping[str, Mapping[str, Any]]) -> dict[str, list[str]]:
    """Return the keys to remove, by caller, so that nine tenths of the limit are left.

    Each is the oldest of the caller that has the most. Values of format 2 count as those of one caller.
    """
    counts = Counter[str]()
    ranked: list[tuple[int, str, str]] = []
    for key in sorted(held, key=lambda each: (held[each].get("at", 0), each), reverse=True):
        counts[caller := held[key].get("caller", "")] += 1
        ranked.append((counts[caller], caller, key))
    ranked.sort(key=lambda each: each[0])  # the newest of each caller, then the second newest, and so on
    removed: dict[str, list[str]] = {}
    for _, caller, key in ranked[CONVERSATIONS_MAX * 9 // 10 :]:
        removed.setdefault(caller, []).append(key)
    return removed
