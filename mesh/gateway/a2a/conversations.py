"""Stores the state of conversations, so that the next turn may come through any gateway."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import msgspec
from google.protobuf.timestamp_pb2 import Timestamp

from mesh.agents.conversation import Conversation
from mesh.base.errors import MeshError
from mesh.core.node import CoreNode
from mesh.gateway.a2a.task_origins import SPACE

KEY = "talk/"
ARRIVES_S = 0.5
CONVERSATIONS_MAX = 1000  # saved values, each of at most 64 KiB; beyond it, the least recently used tenth is removed
PRUNE_EVERY = 50  # a gateway checks that limit after this many writes


class Conversations:
    """The conversations of all gateways, in their shared space. One that saves no value costs nothing."""

    def __init__(self, node: CoreNode) -> None:
        self._space = node.space(SPACE)
        self._count = 0  # of values that were written

    def get(self, id: str) -> Conversation:
        """Return the conversation ``id``, as its last turn left it."""
        stored = self._space.get(KEY + id)
        return Conversation(id, stored["saved"] if isinstance(stored, dict) else None)

    async def keep(self, conversation: Conversation, before: Any) -> None:
        """Store the value that a turn saved, if it changed, and wait briefly until the other gateways have it."""
        if conversation.saved == before:
            return
        now = Timestamp()
        now.GetCurrentTime()
        value = {"saved": conversation.saved, "at": now.ToMilliseconds()}
        self._space.register(KEY + conversation.id).set(msgspec.to_builtins(value, builtin_types=(bytes,)))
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
