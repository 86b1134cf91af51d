"""Stores the state of conversations, so that the next turn may come through any gateway.

A client may use one context for several agents, and each has its own value there. The first one is stored under the id
of the conversation, where gateways of release 457a18f read and write it, and the others under ``ID/AGENT``.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import msgspec
from google.protobuf.timestamp_pb2 import Timestamp

from mesh.agents.conversation import Conversation
from mesh.base.errors import MeshError
from mesh.core.node import CoreNode
from mesh.gateway.a2a.task_origins import SPACE
from mesh.gateway.base.mesh_access import NodeAccess, Offer

KEY = "talk/"
ARRIVES_S = 0.5
CONVERSATIONS_MAX = 1000  # saved values, each of at most 64 KiB; beyond it, the least recently used tenth is removed
PRUNE_EVERY = 50  # a gateway checks that limit after this many writes


class Conversations:
    """The conversations of all gateways, in their shared space. One that saves no value costs nothing."""

    def __init__(self, node: CoreNode) -> None:
        self._space = node.space(SPACE)
        self._count = 0  # of values that were written

    @asynccontextmanager
    async def turn(self, id: str, offer: Offer, access: NodeAccess) -> AsyncIterator[Conversation]:
        """Yield the conversation ``id`` as the agent of this skill has left it, and store what the turn saves."""
        key, stored = self._find(id, offer, is_one=bool(access.scope.agent))
        conversation = Conversation(id, stored.get("saved"))
        if stored:  # as with ``node.call``, another agent gets the value only if this one takes no call
            same = (each for each in access.agents(offer.name) if each.name == stored.get("agent") and not each.stale)
            conversation.provider = next(((each.node.id, f"{each.namespace}/{each.name}") for each in same), None)
        yield conversation
        if conversation.saved != stored.get("saved") and conversation.provider is not None:
            agent = conversation.provider[1].removeprefix(f"{access.scope.namespace}/")
            first = self._space.get(KEY + id)
            is_free = first is None or first.get("agent", agent) == agent
            key = key or (KEY + id if is_free else f"{KEY}{id}/{agent}")
            await self._keep(key, {"saved": conversation.saved, "agent": agent, "skill": offer.name})

    def _find(self, id: str, offer: Offer, *, is_one: bool) -> tuple[str, dict[str, Any]]:
        """Return the key and the value of an agent with this skill, or else of one that had it and is away."""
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
        """Remove the least recently used conversations, if there are too many."""
        held = [each for each in self._space.live_keys() if each.startswith(KEY)]
        if len(held) > CONVERSATIONS_MAX:
            held.sort(key=lambda each: self._space.get(each, {}).get("at", 0))
            for each in held[: CONVERSATIONS_MAX // 10]:
                self._space.delete(each)
