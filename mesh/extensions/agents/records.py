"""The record types with which a node describes its agents and their functions in the agent directory."""

import inspect
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Annotated, Any, Literal, TypeAlias

import msgspec
from msgspec import Meta

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import pack
from gossamer.mesh.core.membership import Member

State: TypeAlias = Literal["active", "draining", "maintenance", "disconnected"]
WORD_CHARS_MAX = 64
AGENTS_MAX = 1024  # per node
CAPABILITIES_MAX = 256  # per agent; the same limit applies to its tasks
DESCRIPTION_CHARS_MAX = 1000
TITLE_CHARS_MAX = 200
PROBLEM_CHARS_MAX = 400

Word: TypeAlias = Annotated[str, Meta(min_length=1, max_length=WORD_CHARS_MAX)]
Words: TypeAlias = Annotated[tuple[Word, ...], Meta(max_length=64)]


def check_word(what: str, name: str) -> str:
    """Return ``name`` if it is valid for an agent, a namespace or a function. Raises ``ValueError``."""
    if not isinstance(name, str) or not 0 < len(name) <= WORD_CHARS_MAX or not name.isprintable() or "/" in name:
        raise ValueError(
            f"the name of {what} must have 1 to {WORD_CHARS_MAX} printable characters and no '/', got {name!r:.80}"
        )
    return name


class Capability(msgspec.Struct, frozen=True, omit_defaults=True):
    """The description of a function or task that an agent offers.

    ``arguments`` and ``result`` are JSON schemas, generated from its annotations. ``keep_ms`` is how long an ended task
    is kept; 0 means the default. ``card`` is the A2A card that it brought along, as protobuf. ``title`` and
    ``hints`` are what an imported tool reports of itself, such as ``{"destructive": True}``. ``order`` has the
    names of its parameters as they are declared, unless that is the alphabetical order in which the directory has them.
    ``takes_call``: it has a parameter annotated ``Call``, so it may save a value for a conversation.
    ``is_imported``: a server outside of the mesh has named its parameters.
    ``exclusive``, ``internal`` and ``quorum`` are as in ``@agent.task``.
    ``function`` names the code of a task: "FILE:FUNCTION".
    ``cron`` and ``timezone`` are its schedule, or "". ``limit`` is the ``max_concurrency`` of a function.
    """

    name: Word
    version: Annotated[str, Meta(max_length=WORD_CHARS_MAX)] = "1"
    tags: Words = ()
    idempotent: bool = False
    streams: bool = False
    description: Annotated[str, Meta(max_length=DESCRIPTION_CHARS_MAX)] = ""
    arguments: dict[str, Any] = msgspec.field(default_factory=dict)
    result: dict[str, Any] = msgspec.field(default_factory=dict)
    keep_ms: Annotated[int, Meta(ge=0, le=1 << 53)] = 0
    card: bytes = b""
    title: Annotated[str, Meta(max_length=TITLE_CHARS_MAX)] = ""
    hints: dict[str, bool] = msgspec.field(default_factory=dict)
    order: tuple[str, ...] = ()
    takes_call: bool = False
    is_imported: bool = False
    exclusive: bool = False
    internal: bool = False
    function: Annotated[str, Meta(max_length=TITLE_CHARS_MAX)] = ""
    cron: str = ""
    timezone: str = ""
    limit: Annotated[int, Meta(ge=1)] | None = None
    quorum: bool = True

    def described(self, function: Callable[..., Any], parameters: Any, *, takes_call: bool = False) -> Capability:
        """Return a copy with the description and schemas of ``function``."""
        names = [*parameters.schema.get("properties", ())]
        return msgspec.structs.replace(
            self, streams=inspect.isasyncgenfunction(function), arguments=parameters.schema, result=parameters.result,
            description=parameters.description[:DESCRIPTION_CHARS_MAX],
            order=() if names == sorted(names) else tuple(names), takes_call=takes_call,
        )  # fmt: skip


class AgentEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """One agent, as its node describes it."""

    name: Word
    namespace: Word = "default"
    type: Annotated[str, Meta(max_length=WORD_CHARS_MAX)] = ""
    tags: Words = ()
    state: Literal["active", "draining", "maintenance"] = "active"
    is_ready: bool = False
    limit: int | None = None
    callers: Words | None = None
    capabilities: Annotated[tuple[Capability, ...], Meta(max_length=CAPABILITIES_MAX)] = ()
    tasks: Annotated[tuple[Capability, ...], Meta(max_length=CAPABILITIES_MAX)] = ()
    problem: Annotated[str, Meta(max_length=PROBLEM_CHARS_MAX)] = ""  # ``is_ready`` is false then
    folder_version: Annotated[str, Meta(max_length=TITLE_CHARS_MAX)] = ""
    is_outdated: bool = False  # its node has failed to load a later push of that folder


def version_label(version: str, folder_version: str) -> str:
    """Name the code of a function for people: "2", or "2 (code@ab12cd34)" if it comes from a folder."""
    return f"{version} ({folder_version})" if folder_version else version


def may_call(callers: list[AgentEntry], entry: AgentEntry) -> bool:
    """Whether a node with the agents ``callers`` may call ``entry``. One without agents is a person, or a gateway."""
    return entry.callers is None or not callers or any(each.name in entry.callers for each in callers)


Entries: TypeAlias = Annotated[list[AgentEntry], Meta(max_length=AGENTS_MAX)]


def encode(entries: list[AgentEntry]) -> list[Any]:
    plain: list[Any] = msgspec.msgpack.decode(msgspec.msgpack.encode(entries))
    return plain


def decode(value: Any) -> list[AgentEntry]:
    """Decode another node's record. Raises ``msgspec.ValidationError`` if it does not describe agents."""
    return msgspec.convert(value, Entries)


def check_listable(entry: AgentEntry, others: list[AgentEntry], refusal: str = "") -> None:
    """Raise a ``ValueError`` unless every member could read the record of a node with ``others`` and ``entry``."""
    refusal = refusal or f"the agent {entry.name!r} was not added"
    for what, count in (("capabilities", len(entry.capabilities)), ("tasks", len(entry.tasks))):
        if count > CAPABILITIES_MAX:
            raise ValueError(f"{refusal}: it has {count} {what}, and the limit is {CAPABILITIES_MAX}. Split it in two")
    if len(others) >= AGENTS_MAX:
        raise ValueError(f"{refusal}: a node can have at most {AGENTS_MAX} agents. Run it on another node")
    try:
        msgspec.convert(encode([entry])[0], AgentEntry)
    except (msgspec.ValidationError, TypeError, ValueError, OverflowError) as wrong:
        raise ValueError(f"{refusal}, since other nodes could not read it. Correct this value: {wrong}") from None
    try:  # in their longest state, so that a later change of state fits too
        pack(encode([msgspec.structs.replace(each, state="maintenance", is_ready=True) for each in (entry, *others)]))
    except InvalidValue as wrong:
        raise InvalidValue(
            f"{refusal}, since the directory cannot store this node's agents: {wrong}. Use smaller schemas and "
            "descriptions, or run it on another node"
        ) from None


@dataclass(frozen=True, slots=True)
class AgentRecord:
    """An entry in this node's directory of agents.

    - ``state``: "active", or "disconnected" while its node or its imported server does not respond. An operator sets
      "draining" and "maintenance".
    - ``problem``: why its imported server cannot be used now, or "".
    - ``age_s``: seconds since its node was last known to be alive.
    - ``stale``: its node is not alive now, so this entry may be out of date.
    - ``callers``: the agents that may call it, or None for all.
    - ``folder_version``: the folder and the version that its node runs with `gossamer run --folder`, or "".
    """

    name: str
    node: Member
    namespace: str
    type: str
    tags: tuple[str, ...]
    state: State
    ready: bool
    age_s: float
    stale: bool
    capabilities: Mapping[str, Capability] = field(default_factory=dict)
    limit: int | None = None
    tasks: tuple[Capability, ...] = ()  # one for each version of each
    callers: tuple[str, ...] | None = None
    problem: str = ""
    folder_version: str = ""

    @property
    def is_callable(self) -> bool:
        """Whether the agent is active and ready, and so receives calls."""
        return self.ready and self.state == "active"
