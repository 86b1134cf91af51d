"""What every backend takes and gives."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Protocol, TypeAlias, TypeVar

from mesh import MeshError, Part

Message: TypeAlias = str | Part | dict[str, Any] | Sequence[str | Part | dict[str, Any]]
Kept = TypeVar("Kept")

CONTEXTS_MAX = 1000  # conversations that a backend remembers; past it the one that spoke longest ago is forgotten


class NoEndpoint(MeshError):
    """No agent is registered as ``name``, or it does not answer. Nothing was sent."""

    def __init__(self, name: str, why: str = "") -> None:
        super().__init__(f"there is no agent {name!r} to talk to: {why or 'register it first'}")
        self.name = name


class NotAMessage(TypeError):
    """Something was to be sent that is no message. Nothing was sent."""

    def __init__(self, value: object) -> None:
        super().__init__(f"a message is text, a Part, a dict of data, or a list of those, not {type(value).__name__}")


class NotSupported(ValueError):
    """An option that this agent cannot follow. Nothing was sent."""

    def __init__(self, option: str, supported: Sequence[str]) -> None:
        super().__init__(f"{option!r} is not supported here; there is: {', '.join(supported) or 'no option'}")
        self.option = option


@dataclass(frozen=True, slots=True)
class Turn:
    """What an agent is told. Turns with the same ``context`` belong together. ``on_part`` gets what comes before the
    reply is whole."""

    parts: tuple[Part, ...]
    context: str = ""
    on_part: Callable[[Part], None] | None = None


@dataclass(frozen=True, slots=True)
class Reply:
    """What came back, in the same shape from everywhere.

    ``text``: all text of ``parts``. ``raw``: what the protocol gave. ``error``: why there is no answer, in words; then
    ``text`` is empty. ``asks``: the agent wants an answer before it goes on, with the next turn of this context.
    """

    raw: Any = None
    text: str = ""
    parts: tuple[Part, ...] = ()
    error: str = ""
    asks: bool = False

    @classmethod
    def of(cls, parts: Sequence[Part], raw: Any = None, *, asks: bool = False) -> Reply:
        """A reply with these parts."""
        return cls(raw, "".join(each.text or "" for each in parts), tuple(parts), asks=asks)


class Backend(Protocol):
    """Reaches agents by name. It may also have ``async def spawn_local_agent(self, agent: Agent) -> str``, which starts
    one and returns its name. What it raises becomes the ``error`` of a reply."""

    async def register_endpoint(self, name: str, address: Any) -> None:
        """Know an agent as ``name``; what an address is, each backend says."""

    async def connect(self, name: str) -> Any:
        """A connection for ``send``. Raises ``NoEndpoint``."""

    async def send(self, connection: Any, turn: Turn) -> Reply:
        """Give an agent one turn, and wait for what it says."""

    async def health_check(self, name: str) -> bool:
        """Whether it would answer now."""

    async def close(self) -> None:
        """End all connections."""


def parts_of(message: Message) -> tuple[Part, ...]:
    """A message as parts. Raises ``NotAMessage``."""
    if isinstance(message, str):
        return (Part(text=message),)
    if isinstance(message, Part):
        return (message,)
    if isinstance(message, dict):
        return (Part(data=message),)
    if isinstance(message, list | tuple):
        return tuple(part for each in message for part in parts_of(each))
    raise NotAMessage(message)


def remember(known: dict[tuple[str, str], Kept], key: tuple[str, str], what: Kept) -> None:
    """Keep ``what`` as the newest of the ``known``."""
    known.pop(key, None)
    known[key] = what
    if len(known) > CONTEXTS_MAX:
        del known[next(iter(known))]
