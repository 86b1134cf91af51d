"""The saved state of a conversation with imported A2A agents, with which any importing node can continue it."""

from __future__ import annotations

from typing import Any

import msgspec

KEY = "gossamer.a2a"


class ConversationState(msgspec.Struct, frozen=True):
    """``contexts`` has the id that each agent uses, and ``tasks`` the task that waits, by agent and skill.

    Of two states of a conversation, the one with more ``turns`` is newer. ``asks``: the last reply was a question.
    """

    turns: int = 0
    asks: bool = False
    contexts: dict[str, str] = {}
    tasks: dict[str, str] = {}

    @classmethod
    def of(cls, saved: Any) -> ConversationState:
        """Read what a conversation has saved. A value of another agent gives an empty state."""
        try:
            return msgspec.convert(saved[KEY], cls)
        except (TypeError, KeyError, msgspec.ValidationError):
            return cls()

    def as_saved(self) -> dict[str, Any]:
        return {KEY: msgspec.to_builtins(self)}
