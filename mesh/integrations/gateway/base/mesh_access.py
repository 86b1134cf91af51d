"""The interface through which a gateway acts for a client, limited to that client's namespace and its own tasks."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Container, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, aclosing, nullcontext
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Protocol, cast

import msgspec

from gossamer.crdt.typed.schema_reader import Schema
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.agents.conversation import Conversation
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.agents.records import AgentRecord, Capability
from gossamer.mesh.extensions.agents.results import Marked
from gossamer.mesh.extensions.records.members import COPIES
from gossamer.mesh.extensions.tasks.api.firm_handle import FirmHandle
from gossamer.mesh.extensions.tasks.extension import TasksExtension
from gossamer.mesh.extensions.tasks.journal.errors import UnknownTask
from gossamer.mesh.integrations.gateway.base.schemas import any_result
from gossamer.mesh.integrations.gateway.base.task_owners import VIA, Origin, Scope, origin_in
from gossamer.mesh.integrations.gateway.base.values import is_raw, to_arguments, with_parts
from gossamer.mesh.messaging.content.part import Part
from gossamer.mesh.trust.policy import Need
from gossamer.mesh.trust.statements import Kind

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.api.handle import TaskHandle
    from gossamer.mesh.extensions.tasks.engine import Engine
    from gossamer.mesh.extensions.tasks.store.listing import TaskList

log = escaping_logger("gossamer.gateway")

CALL_S = 300.0  # time limit of an external call: the default limit of an agent's function
SEARCHED_MAX = 20_000  # a list of tasks looks at this many of the newest in a namespace, and as many open ones
LISTED_MAX = 1000  # and has at most this many of them, the open ones first
SCHEMA_BYTES_MAX = 8 << 10  # a larger one is not stored with a task, and is read from the directory
ID_CHARS_MAX = 128  # no task has a longer id; of such a text only the beginning is looked up and shown


@dataclass(frozen=True, slots=True)
class Offer:
    """A capability or task, over all of its providers. ``arguments`` and ``result`` are JSON schemas.

    ``hidden`` are the agents that have a task with the name of this capability. Only a caller that names them gets it.
    ``only_version`` is the version that a call has to name, because another one that is running takes other arguments.
    """

    name: str
    version: str = "1"
    description: str = ""
    tags: tuple[str, ...] = ()
    streams: bool = False
    is_task: bool = False
    arguments: dict[str, Any] = field(default_factory=dict)
    result: dict[str, Any] = field(default_factory=dict)
    agents: tuple[str, ...] = ()
    idempotent: bool = False  # at all of its providers
    card: bytes = b""  # see ``Capability``
    hidden: tuple[str, ...] = ()
    title: str = ""
    hints: dict[str, bool] = field(default_factory=dict)  # those on which all of its providers agree
    only_version: str | None = None
    takes_call: bool = False  # this and the next: see ``Capability``
    is_imported: bool = False

    def arguments_from(self, parts: Sequence[Part], **ids: str) -> dict[str, Any]:
        """Convert a message with these ids to arguments. In an imported tool such names mean something else."""
        return to_arguments(parts, self.arguments, {} if self.is_imported else ids)


class Identity(Protocol):
    """A client of a gateway, like ``Caller``."""

    @property
    def name(self) -> str: ...
    @property
    def namespace(self) -> str: ...


class Event(Protocol):
    """An event of a task, like ``TaskEvent``. ``value`` is the value itself, also a large one."""

    @property
    def seq(self) -> int: ...
    @property
    def state(self) -> str: ...
    @property
    def progress(self) -> float: ...
    @property
    def text(self) -> str: ...
    @property
    def value(self) -> Any: ...
    @property
    def question(self) -> str | None: ...
    @property
    def is_parts(self) -> bool | None: ...
    @property
    def step_try(self) -> tuple[str, int] | None: ...
    @property
    def voided(self) -> Sequence[tuple[str, int]]: ...


def value_of(event: Event, result: Schema | None = None) -> Any:
    """The value of an event, with its parts as ``Part``. ``result`` is the schema of the task's result."""
    if event.state == "completed":
        return with_parts(event.value, event.is_parts, result)
    return None if is_raw(event.value) else with_parts(event.value, event.is_parts)


def is_answer(event: Event) -> bool:
    """Whether this event of a task that was asking brings the answer. Its value is then no output of the task."""
    return event.question is None and event.text.startswith("answered by ")


class MeshAccess(Protocol):
    """One external caller's access to the mesh. Errors are ``MeshError`` and ``RuntimeError``, with readable text."""

    async def offers(self) -> dict[str, Offer]:
        """Return the capabilities and tasks that can be called now, by name."""

    async def call(self, offer: Offer, arguments: Any) -> Marked:
        """Call a capability, and return its result."""

    def stream(self, offer: Offer, arguments: Any) -> AsyncGenerator[Marked]:
        """Call a capability, and yield its items."""

    async def submit(self, offer: Offer, arguments: Any) -> str:
        """Submit a task, and return its id."""

    def events(self, id: str, after: int = 0) -> AsyncGenerator[Event]:
        """Yield the events of a task after number ``after``, until it ends. They may begin again at 1."""

    async def questions(self, id: str) -> list[str]:
        """The questions that a task waits for now, the oldest first."""

    async def answer(self, id: str, value: Any, question: str | None = None) -> None:
        """Answer that question of a task, or the oldest one."""

    async def cancel(self, id: str) -> None:
        """Cancel a task."""

    def changes(self) -> AsyncIterator[Any]:
        """Yield an item whenever ``offers`` may have changed."""


class NodeAccess:
    """Implements ``MeshAccess`` with a node in this process. A gateway creates it with ``for_caller``.

    Every operation on a task begins with ``task``, so a task of another caller raises ``UnknownTask`` everywhere.
    """

    def __init__(self, node: CoreNode, namespace: str = "default", *, agent: str = "") -> None:
        """The access of a member. With ``agent``, only the agents of that name answer."""
        self._node = node
        self.scope = Scope(namespace, agent=agent)

    @classmethod
    def for_caller(
        cls, node: CoreNode, caller: Identity, *, is_known: bool, agent: str = "", former_name: str | None = None
    ) -> NodeAccess:
        """The access of a gateway's client. ``is_known``: the gateway authenticates its clients."""
        access = cls(node)
        access.scope = Scope(caller.namespace, caller.name, is_known, agent, former_name)
        return access

    @property
    def _engine(self) -> Engine:
        return TasksExtension.of(self._node).engine

    @property
    def _named(self) -> str | None:
        """The caller whose own rights count. One that is not authenticated has those of this node."""
        return self.scope.caller if self.scope.is_known else None

    def authorized(self, kind: Kind, name: str) -> AbstractContextManager[None]:
        """The block in which this caller uses a capability or task. Raises ``AccessDenied``."""
        if (caller := self._named) is None or (guard := AgentsExtension.of(self._node).context.rights.guard) is None:
            return nullcontext()
        guard.require(Need(kind, name, self.scope.namespace), caller)
        return guard.acting_for(caller)

    def require_member(self) -> None:
        """Raises ``AccessDenied`` if this node was revoked, which is then why it knows no agents."""
        context = AgentsExtension.of(self._node).context
        if (guard := context.rights.guard) is not None and (
            guard.is_presumed_revoked or context.rights.is_revoked(context.id)
        ):
            guard.require(Need(None, "pass on calls"))

    def require_inside(self) -> None:
        """Raises ``AccessDenied`` if the namespace is private, and this caller is not in it, or no longer."""
        context = AgentsExtension.of(self._node).context
        namespace = self.scope.namespace
        if self._named is not None and context.rights.guard is not None and context.rights.is_private(namespace):
            context.rights.guard.require(Need("namespace", namespace, access="read"), self._named)

    def _may_read(self, namespace: str) -> bool:
        need = Need("namespace", namespace, access="read")
        return (caller := self._named) is None or AgentsExtension.of(self._node).context.rights.allows(caller, need)

    async def offers(self) -> dict[str, Offer]:
        agents = self._available()
        admitting = filter(self.admits, agents)
        capabilities = ((agent.name, agent.tags, each) for agent in admitting for each in agent.capabilities.values())
        # This includes agents that are offline, or a task would be offered while only its older copies run.
        hidden = () if self.scope.caller is None else internal_names(_tasks_of(self._in_scope()))
        return all_offers(capabilities, _tasks_of(agents), hidden)

    def agents(self, skill: str = "") -> list[AgentRecord]:
        """Return the known agents that are meant, also those that take no calls. With ``skill``, those that have it."""
        agents = self._in_scope()
        if not skill:
            return agents
        is_hidden = skill in internal_names(_tasks_of(agents))
        return [
            agent
            for agent in agents
            if skill in agent.capabilities or (not is_hidden and any(task.name == skill for task in agent.tasks))
        ]

    def _in_scope(self) -> list[AgentRecord]:
        if not self._may_read(self.scope.namespace):
            return []
        agents = AgentsExtension.of(self._node).list(namespace=self.scope.namespace)
        return [agent for agent in agents if self.scope.agent in ("", agent.name)]

    def admits(self, agent: AgentRecord) -> bool:
        """Whether its ``callers`` let this caller call it. Clients have the rights of the gateway's node."""
        if agent.callers is None or self.scope.caller is None:
            return True
        own = {each.name for each in AgentsExtension.of(self._node).list() if each.node.id == self._node.id}
        return not own or not own.isdisjoint(agent.callers)

    def _available(self) -> list[AgentRecord]:
        """Select the agents to offer. An unready copy counts only if none is ready: a new version may be warming up."""
        active = [each for each in self.agents() if not each.stale and each.state == "active"]
        ready = {each.name for each in active if each.ready}
        return [each for each in active if each.ready or each.name not in ready]

    async def call(self, offer: Offer, arguments: Any, conversation: Conversation | None = None) -> Marked:
        result = await self._call(offer, arguments, timeout=CALL_S, conversation=conversation)
        self.require_inside()
        return cast(Marked, result)

    async def stream(
        self, offer: Offer, arguments: Any, conversation: Conversation | None = None
    ) -> AsyncGenerator[Marked]:
        async with aclosing(self._call(offer, arguments, stream=True, conversation=conversation)) as items:
            async for item in items:
                self.require_inside()
                yield item

    def _call(self, offer: Offer, arguments: Any, **options: Any) -> Any:
        with self.authorized("capability", offer.name):
            return AgentsExtension.of(self._node).call(
                offer.name, arguments, version=offer.only_version, namespace=self.scope.namespace,
                agent=self.scope.agent or None, returns=Marked, **options,
            )  # fmt: skip

    async def submit(self, offer: Offer, arguments: Any) -> str:
        return (await self.create(offer, arguments)).id

    async def create(
        self,
        offer: Offer,
        arguments: Any,
        *,
        key: str | None = None,
        context: str = "",
        message: bytes = b"",
        form_key: str = "",
    ) -> TaskHandle:
        """Submit a task, and record its owner. ``Origin`` describes ``context``, ``message`` and ``form_key``."""
        scope = self.scope
        name = offer.name
        about = None
        if scope.caller is not None:
            result = self._offered_result(name)
            stored = result if len(msgspec.msgpack.encode(result)) <= SCHEMA_BYTES_MAX else None
            origin = Origin(
                scope.caller, scope.namespace, context, message, scope.agent, not scope.is_known, stored, form_key
            )
            about = msgspec.to_builtins(origin, builtin_types=(bytes,))
        with self.authorized("task", name):
            return await self._engine.submit(
                name, arguments, key=key, namespace=scope.namespace, about=about, by=scope.by,
                agent=self.scope.agent or None, version=offer.only_version,
            )  # fmt: skip

    async def result_schema(self, task: TaskHandle) -> dict[str, Any]:
        """Return the schema of a task's result, or an empty one if it is not known."""
        origin = origin_in(task.about)
        if origin is not None and origin.result is not None:
            return origin.result
        return self._offered_result(task.known.task.name)

    def _offered_result(self, task: str) -> dict[str, Any]:
        return offer.result if (offer := offers_of(_tasks_of(self._available())).get(task)) else {}

    async def task(self, id: str) -> TaskHandle:
        """Return a task with its current status. Raises ``UnknownTask``, also if this caller may not see it."""
        task = await FirmHandle.of(self._engine.task(id[: ID_CHARS_MAX + 1]))
        if not self._may_see(task) or not self._may_read(task.known.task.namespace):
            raise UnknownTask(id)
        return task

    def _may_see(self, task: TaskHandle) -> bool:
        submitted = task.known.task
        return self.scope.may_see(submitted.namespace, submitted.agent, origin_in(submitted.about))

    async def task_ids(self) -> list[str]:
        """Return the ids of the tasks that may be this caller's. ``task`` decides that for each.

        Tasks of format 2 look like those of members here. They come last, so they displace none of its own.
        Raises ``ListIncomplete``.
        """
        found: dict[str, str] = {}
        for is_open in (True, False):
            listed = await self._engine.list(namespace=self.scope.namespace, is_open=is_open, limit=SEARCHED_MAX)
            found |= {each.id: each.by for each in listed}
        self._require_keepers(listed)
        own = [id for id, by in found.items() if by == self.scope.by]
        return [*own, *(id for id, by in found.items() if not by.endswith(VIA))][:LISTED_MAX]

    def _require_keepers(self, listed: TaskList) -> None:
        """Refuse a list that probably lacks many tasks, and warn of one that may lack some. A large mesh always has
        silent members, and they hide a task only if all its keepers fell silent together."""
        context = AgentsExtension.of(self._node).context.within(self.scope.namespace)
        unheard = context.members.unheard_keepers()
        silent = {each: each.short for each in unheard if not listed.is_complete and context.rights.may_write(each)}
        silent |= {each.id: each.name for each in listed.silent}
        disks = {id for id, each in context.peers.items() if each.is_keeper and (each.is_present or id in silent)}
        answering = len(disks - silent.keys()) if disks else sum(each.is_present for each in context.peers.values())
        if silent and (not answering or len(silent) >= max(COPIES, answering)):
            raise ListIncomplete(sorted(silent.values()))
        if len(silent) > 1:
            log.warning("%s", ListIncomplete(sorted(silent.values())))

    async def events(self, id: str, after: int = 0) -> AsyncGenerator[Event]:
        async with aclosing((await self.task(id)).events(after)) as events:
            async for event in events:
                self.require_inside()
                yield event

    async def questions(self, id: str) -> list[str]:
        return [each.name for each in (await self.task(id)).known.open_questions]

    async def answer(self, id: str, value: Any, question: str | None = None) -> None:
        task = await self.task(id)
        with self.authorized("task", task.known.task.name):
            await task.answer(value, self.scope.caller or "", question=question, strict=True)

    async def cancel(self, id: str) -> None:
        task = await self.task(id)
        with self.authorized("task", task.known.task.name):
            await task.cancel(self.scope.caller or "")

    def changes(self) -> AsyncIterator[Any]:
        agents = AgentsExtension.of(self._node)
        agents.context.within(self.scope.namespace)
        return agents.host.directory.changes()


Described = tuple[str, tuple[str, ...], Capability]  # an agent's name, its tags, and one capability


def _tasks_of(agents: Iterable[AgentRecord]) -> Iterable[Described]:
    return ((agent.name, agent.tags, each) for agent in agents for each in agent.tasks)


def internal_names(tasks: Iterable[Described]) -> set[str]:
    """Return the names that any agent or version declares as internal. A submission could reach that one."""
    return {task.name for _, _, task in tasks if task.internal}


def all_offers(
    capabilities: Iterable[Described], tasks: Iterable[Described], internal: Container[str] = ()
) -> dict[str, Offer]:
    """Return the offers by name, without the ``internal`` tasks. A name that is both stands for the capability."""
    found = {name: offer for name, offer in offers_of(tasks, is_task=True).items() if name not in internal}
    for name, offer in offers_of(capabilities).items():
        found[name] = replace(offer, hidden=found[name].agents) if name in found else offer
    return found


def offers_of(described: Iterable[Described], *, is_task: bool = False) -> dict[str, Offer]:
    """Return the offers by name. If several agents offer one, the description of the newest version is used.

    Any of them may answer, so the schema of the result allows the type of each.
    """
    found: dict[str, Offer] = {}
    kinds: dict[str, dict[tuple[str, str], Capability]] = {}  # copies of one agent may spell a schema differently
    for agent, tags, each in described:
        kinds.setdefault(each.name, {}).setdefault((agent, each.version), each)
        known = found.get(each.name)
        if known is None or _order(known.version) < _order(each.version):
            offer = Offer(
                each.name, each.version, each.description, (*tags, *each.tags), each.streams, is_task,
                _in_order(each), each.result, card=each.card, title=each.title, takes_call=each.takes_call,
                is_imported=each.is_imported,
            )  # fmt: skip
        else:
            offer = known
        agents = known.agents if known else ()
        idempotent = each.idempotent and (known is None or known.idempotent)
        hints = dict(each.hints.items() & known.hints.items()) if known else each.hints
        agents = agents if agent in agents else (*agents, agent)
        found[each.name] = replace(offer, agents=agents, idempotent=idempotent, hints=hints)
    for name, functions in kinds.items():
        if _has_changed(found[name], functions):
            found[name] = replace(found[name], only_version=found[name].version)
        schemas = [each.result for each in functions.values()]
        if any(each != schemas[0] for each in schemas):
            distinct = {repr(each): each for each in schemas}
            found[name] = replace(found[name], result=any_result([distinct[key] for key in sorted(distinct)]))
    return dict(sorted(found.items()))


def _has_changed(offer: Offer, functions: Mapping[tuple[str, str], Capability]) -> bool:
    """Whether an agent with the offered version also runs one that is called differently. Keys: agent and version."""
    return any(
        (each.arguments, each.streams) != (offer.arguments, offer.streams)
        for (agent, version), each in functions.items()
        if version != offer.version and (agent, offer.version) in functions
    )


def _in_order(function: Capability) -> dict[str, Any]:
    """The schema of its arguments, with the parameters as they are declared. Text goes to the first that takes it."""
    properties = function.arguments.get("properties")
    if not function.order or not isinstance(properties, dict):
        return function.arguments
    ordered = {name: properties[name] for name in function.order if name in properties}
    return function.arguments | {"properties": ordered | properties}


class ListIncomplete(RuntimeError):
    """The members ``silent`` may have tasks that no other one knows."""

    def __init__(self, silent: list[str]) -> None:
        self.silent = silent
        super().__init__(
            f"the list of tasks may be incomplete: no answer from {', '.join(silent):.300}. Try again later, or get a "
            "task by its id. `gossamer retire NAME` removes a lost member"
        )


class NoSkill(LookupError):
    """The named skill is not offered, or no skill was named and there is not exactly one."""


def the_one(offers: Mapping[str, Offer], name: str) -> Offer:
    """Return the offer ``name`` or, without a name, the only one. Raises ``NoSkill``."""
    if name in offers:
        return offers[name]
    if not name and not offers:
        raise NoSkill("no agent offers a skill here now")
    if name or len(offers) != 1:
        wrong = f"no agent offers {name!r} here now" if name else "specify a skill"
        raise NoSkill(f"{wrong}; available: {', '.join(offers) or 'none'}")
    return next(iter(offers.values()))


def _order(version: str) -> tuple[tuple[int, str], ...]:
    """Return the sort key of a version, in which ``1.10`` is newer than ``1.9``."""
    return tuple((int(part), "") if part.isdecimal() else (-1, part) for part in version.split("."))
