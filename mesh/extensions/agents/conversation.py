"""Conversations: several calls to the same agent that belong together."""

from typing import Any

from gossamer.transport.identity import NodeId

OBSERVED_MAX = 256  # messages queued for one turn


class Conversation:
    """A series of calls that go to the same agent. Pass the same object to each ``node.call(…, conversation=…)``.

    The agent may save a value in each turn (``Call.save``). This object stores it, so another provider can continue if
    the agent's node fails. The first call generates an ``id`` if none is given. Let each turn end before you start the
    next.
    """

    __slots__ = ("id", "interrupted", "observed", "provider", "saved", "sent")
    _is_value = True  # not bound to a node's loop: the blocking form returns it without a proxy

    def __init__(self, id: str = "", saved: Any = None) -> None:
        self.id = id
        self.provider: tuple[NodeId, str] | None = None  # node and agent of the last turn
        self.saved = saved
        self.observed: list[Any] = []  # for the next turn
        self.sent = 0  # how many of them the current turn carries
        self.interrupted = False  # whether the last turn was cancelled before its end

    def observe(self, message: Any) -> None:
        """Queue ``message`` for the agent without calling it. The next turn delivers all queued messages, once.

        Raises ``ValueError`` if 256 messages are already queued.
        """
        if len(self.observed) >= OBSERVED_MAX:
            raise ValueError(f"{OBSERVED_MAX} observed messages are already queued: call the agent to deliver them")
        self.observed.append(message)

    def answered(self) -> None:
        """Drop the queued messages that the last turn delivered. The node calls this."""
        del self.observed[: self.sent]
        self.sent, self.interrupted = 0, False
