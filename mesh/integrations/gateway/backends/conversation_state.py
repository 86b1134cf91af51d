"""The saved state of a conversation with imported A2A agents, with which any importing node can continue it."""

from typing import Any

import msgspec

from gossamer.mesh.messaging.content.part import Part

KEY = "gossamer.a2a"


class ConversationState(msgspec.Struct, frozen=True):
    """``contexts`` has the id that each agent uses, and ``tasks`` the task that waits, by agent and skill.

    Of two states of a conversation, the one with more ``turns`` is newer. ``asks``: the last reply was a question.
    """

    turns: int = 0
    asks: bool = False
    contexts: dict[str, str] = {}
    tasks: dict[str, str] = {}
    questions: dict[str, str] = {}  # a digest of what each of those tasks asks
    held: dict[str, list[Part]] = {}  # by agent: observed messages that a question has refused, for the next turn
    # An error carries only a text. So a caller with a queue of its own sets ``returns_refusal``, and a call whose
    # answer is refused then returns, with ``is_refused``.
    returns_refusal: bool = False
    is_refused: bool = False

    @classmethod
    def of(cls, saved: Any) -> ConversationState:
        """Read what a conversation has saved. A value of another agent gives an empty state."""
        try:
            return msgspec.convert(saved[KEY], cls)
        except TypeError, KeyError, msgspec.ValidationError:
            return cls()

    def as_saved(self) -> dict[str, Any]:
        return {KEY: msgspec.to_builtins(self, builtin_types=(bytes,))}
