"""``Call``: the context that an agent's function receives about the current call, such as its deadline and caller."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from gossamer.mesh.trust.principal import Principal
from gossamer.transport.identity import NodeId


class NotRun(Exception):
    """A call is refused before it has had any effect, so the caller tries another provider."""


@dataclass(slots=True)
class Call:
    """Information about the current call. A function of an agent receives it in a parameter annotated ``Call``.

    - ``deadline``: the event loop time at which the call times out, as ``asyncio.timeout_at`` expects it.
    - ``conversation``: the id of the conversation that this call belongs to, or "".
    - ``saved``: the value that an earlier turn passed to ``save``. The caller stores it, so another provider can
      continue if this node fails.
    - ``observed``: the messages that the caller passed to ``Conversation.observe`` since the last turn.
    - ``interrupted``: whether the caller cancelled the last turn before it ended.
    - ``caller``: the name and the role of the caller in a mesh by invitation, else None.

    Internal: ``is_parts``.
    """

    sender: NodeId
    deadline: float
    conversation: str = ""
    saved: Any = None
    observed: Sequence[Any] = ()
    interrupted: bool = False
    is_new: bool = field(default=False, repr=False)  # whether this turn saved something
    is_parts: bool | None = field(default=None, repr=False)  # whether the arguments were parts, if that is known
    caller: Principal | None = None

    def save(self, value: Any) -> None:
        """Keep ``value`` for the next turn of this conversation. Outside of a conversation this has no effect.

        It travels in one message of 256 KiB, and a larger one fails the call. So save only the end of a long history.
        """
        self.saved, self.is_new = value, True


class Answered(NamedTuple):
    """A call that has ended on this node. ``result`` is None for a stream, and if there is an ``error``."""

    namespace: str
    agent: str
    function: str
    sender: NodeId
    took_s: float
    arguments: Any
    result: Any
    error: BaseException | None


type Observers = list[Callable[[Answered], None]]
