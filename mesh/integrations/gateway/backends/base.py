"""The interface of backends, and the types of their arguments and results."""

import json
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Protocol, TypeAlias

from gossamer.crdt.core.root_errors import TryAgain, UsageError
from gossamer.mesh.integrations.gateway.base.values import to_json
from gossamer.mesh.messaging.content.part import Part

Message: TypeAlias = str | Part | dict[str, Any] | Sequence[str | Part | dict[str, Any]]

CONTEXTS_MAX = 1000  # conversations that a backend tracks; beyond it, the least recently used one is dropped


class NoEndpoint(TryAgain):
    """No agent is registered as ``name``, or it does not answer. Nothing was sent."""

    def __init__(self, name: str, why: str = "") -> None:
        super().__init__(f"there is no agent {name!r} to talk to: {why or 'register it first'}")
        self.name = name
        self.why = why


class NotAMessage(UsageError, TypeError):
    """The value is not a string, a ``Part``, a dict, or a list of those. Nothing was sent."""

    def __init__(self, value: object) -> None:
        super().__init__(f"a message must be a string, a Part, a dict, or a list of those, not {type(value).__name__}")


class NotSupported(UsageError, ValueError):
    """The agent does not support ``option``. Nothing was sent."""

    def __init__(self, option: str, supported: Sequence[str]) -> None:
        super().__init__(f"{option!r} is not supported here; supported options: {', '.join(supported) or 'none'}")
        self.option = option


@dataclass(frozen=True, slots=True)
class Turn:
    """One message to an agent. Turns with the same ``context`` belong to one conversation.

    ``on_part`` is called with each part that arrives before the reply is complete.

    Internal: ``on_void``, ``on_refusal``.
    """

    parts: tuple[Part, ...]
    context: str = ""
    on_part: Callable[[Part], None] | None = None
    # Called with the objects that ``on_part`` has got, when the agent withdraws them.
    on_void: Callable[[Sequence[Part]], None] | None = field(default=None, repr=False, compare=False)
    # Called if the turn is an answer that has had no effect, and the same question is still open. It is set only if
    # the caller then sends another answer, and discards this reply.
    on_refusal: Callable[[], None] | None = field(default=None, repr=False, compare=False)


@dataclass(frozen=True, slots=True)
class Reply:
    """The reply of an agent, in the same form for every backend.

    - ``text``: the text of all ``parts``. Chunks of one text are joined, and separate texts are kept apart.
    - ``raw``: the original response of the protocol.
    - ``error``: why there is no answer. ``text`` is then empty.
    - ``asks``: the agent waits for input. The next turn in this context answers it.
    - ``needs_auth``: what it waits for is an authorization.
    - ``remark``: what the agent sent beside its result, such as emitted text. It is not in ``parts``.

    Internal: ``shape``.
    """

    raw: Any = None
    text: str = ""
    parts: tuple[Part, ...] = ()
    error: str = ""
    asks: bool = False
    needs_auth: bool = False
    remark: str = ""
    # What another mesh means by the parts. "value": a result, which is None without parts. "text": chunks of one text.
    # "list": the items of a list. "items": chunks if all are texts, and else items.
    shape: str = field(default="", repr=False, compare=False)

    @classmethod
    def of(cls, parts: Sequence[Part], raw: Any = None, *, asks: bool = False) -> Reply:
        """Create a reply from ``parts``."""
        return cls(raw, "".join(each.text or "" for each in parts), tuple(parts), asks=asks)

    @classmethod
    def of_pieces(cls, pieces: Sequence[Sequence[Part]], raw: Any = None, *, asks: bool = False) -> Reply:
        """Create a reply from several pieces, such as artifacts. The parts of one piece are its chunks.

        A line break stands between two texts, unless they have white space there.
        """
        texts: list[str] = []
        for text in filter(None, (cls.of(each).text for each in pieces)):
            is_glued = texts and not (texts[-1][-1].isspace() or text[0].isspace())
            texts.append(f"\n{text}" if is_glued else text)
        return cls(raw, "".join(texts), tuple(part for each in pieces for part in each), asks=asks)

    @classmethod
    def of_refusal(cls, refused: Exception, now: Reply) -> Reply:
        """Create the reply to a refused answer. ``now`` is the task's reply, which may be another question."""
        content = now.error or describe(now.parts)
        verb = "has failed" if now.error else "asks" if now.asks else "reports"
        return cls(
            refused, error=f"{str(refused).rstrip('.')}. The task {verb}: {content}" if content else str(refused)
        )

    @classmethod
    def of_task(cls, emitted: Sequence[Part], result: Sequence[Part], raw: Any = None) -> Reply:
        """Create the reply of a task in a mesh: its result and emitted files, or else all that it emitted."""
        if not result:
            return cls.of(emitted, raw)
        files: list[Part] = []
        others: list[Part] = []
        for each in emitted:
            (files if each.raw is not None or each.url is not None or each.filename else others).append(each)
        reply = cls.of_pieces([files, result], raw)
        content = [Part(text=cls.of(others).text), *(each for each in others if each.text is None)]
        return replace(reply, remark=describe(each for each in content if each.text != reply.text))


class Backend(Protocol):
    """The interface through which ``Remote`` reaches agents by name.

    An exception in a method becomes the ``error`` of a ``Reply``. A backend may also have
    ``async def spawn_local_agent(self, agent: Agent) -> str``, which starts an agent and returns its name.
    """

    async def register_endpoint(self, name: str, address: Any) -> None:
        """Register the agent at ``address`` under ``name``. Each backend defines the form of an address."""

    async def connect(self, name: str) -> Any:
        """Return a connection to the agent ``name``, for ``send``. Raises ``NoEndpoint``."""

    async def send(self, connection: Any, turn: Turn) -> Reply:
        """Send one turn to an agent, and return its reply."""

    async def health_check(self, name: str) -> bool:
        """Whether the agent ``name`` is reachable now."""

    async def close(self) -> None:
        """Close all connections."""


def parts_of(message: Message) -> tuple[Part, ...]:
    """Convert a message to parts. Raises ``NotAMessage``."""
    if isinstance(message, str):
        return (Part(text=message),)
    if isinstance(message, Part):
        return (message,)
    if isinstance(message, dict):
        return (Part(data=message),)
    if isinstance(message, list | tuple):
        return tuple(part for each in message for part in parts_of(each))
    raise NotAMessage(message)


def describe(parts: Iterable[Part]) -> str:
    """Convert parts to the text of an error: each on its own line, data as JSON, and a file by its name."""
    return "\n".join(filter(None, map(_describe, parts)))


def _describe(part: Part) -> str:
    if part.data is not None:
        return json.dumps(to_json(part.data), ensure_ascii=False)
    if part.raw is not None:
        return f"(a file: {part.filename or part.media_type or 'no name'})"
    return part.text or part.url or ""
