"""Conversations: several calls to the same agent that belong together."""

from __future__ import annotations

from typing import Any

from mesh import NodeId

OBSERVED_MAX = 256  # messages noted for one turn


class Conversation:
    """Hand the same object to each ``node.call(…, conversation=…)``: the turns go to one agent, under one ``id``.

    The agent may save a value with each turn (``Call.save``). It is kept here, so that another provider can go on when
    the agent's node fails. ``id`` is made up by the first call if none is given. One turn ends before the next begins.
    """

    __slots__ = ("id", "interrupted", "observed", "provider", "saved", "sent")
    _is_value = True  # not bound to a node's loop: the blocking form returns it without a proxy

    def __init__(self, id: str = "", saved: Any = None) -> None:
        self.id = id
        self.provider: tuple[NodeId, str] | None = None  # node and agent of the last turn
        self.saved = saved
        self.observed: list[Any] = []  # for the next turn
        self.sent = 0  # how many of them the turn under way took along
        self.interrupted = False  # whether the last turn was called off before its end

    def observe(self, message: Any) -> None:
        """Note ``message`` for the agent without calling it: the next turn brings all that was noted, once."""
        if len(self.observed) >= OBSERVED_MAX:
            raise ValueError(f"{OBSERVED_MAX} messages are noted already: call the agent, which takes them")
        self.observed.append(message)

    def answered(self) -> None:
        """The agent has taken a turn, with what was noted for it."""
        del self.observed[: self.sent]
        self.sent, self.interrupted = 0, False
