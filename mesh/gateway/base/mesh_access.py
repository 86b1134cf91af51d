"""The capabilities of one namespace, as a gateway calls them."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from typing import Any, Protocol

from mesh.agents.conversation import Conversation
from mesh.agents.directory import SPACE
from mesh.agents.extension import AgentsExtension
from mesh.agents.records import Capability
from mesh.core.node import CoreNode
from mesh.tasks.extension import TasksExtension

CALL_S = 300.0  # time limit of an external call: the default limit of an agent's function


@dataclass(frozen=True, slots=True)
class Offer:
    """A capability or task, over all of its providers. ``arguments`` and ``result`` are JSON schemas."""

    name: str
    version: str = "1"
    description: str = ""
    tags: tuple[str, ...] = ()
    streams: bool = False
    is_task: bool = False
    arguments: dict[str, Any] = field(default_factory=dict)
    result: dict[str, Any] = field(default_factory=dict)
    agents: tuple[str, ...] = ()


class Event(Protocol):
    """An event of a task, like ``TaskEvent``."""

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


class MeshAccess(Protocol):
    """One external caller's access to the mesh. Errors are ``MeshError`` and ``RuntimeError``, with readable text."""

    async def offers(self) -> dict[str, Offer]:
        """Return the capabilities and tasks that can be called now, by name."""

    async def call(self, name: str, arguments: Any) -> Any:
        """Call a capability, and return its result."""

    def stream(self, name: str, arguments: Any) -> AsyncGenerator[Any, None]:
        """Call a capability, and yield its items."""

    async def submit(self, name: str, arguments: Any) -> str:
        """Submit a task, and return its id."""

    def events(self, id: str, after: int = 0) -> AsyncGenerator[Event, None]:
        """Yield the events of a task after number ``after``, until it ends."""

    async def questions(self, id: str) -> list[str]:
        """The questions that a task waits for now, the oldest first."""

    async def answer(self, id: str, value: Any, question: str | None = None) -> None:
        """Answer that question of a task, or the oldest one."""

    async def cancel(self, id: str) -> None:
        """Cancel a task."""

    def changes(self) -> AsyncIterator[Any]:
        """Yield an item whenever ``offers`` may have changed."""


class NodeAccess:
    """Implements ``MeshAccess`` with a node in this process."""

    def __init__(self, node: CoreNode, namespace: str = "default") -> None:
        self._node, self._namespace = node, namespace

    async def offers(self) -> dict[str, Offer]:
        agents = [
            each
            for each in AgentsExtension.of(self._node).list(namespace=self._namespace)
            if not each.stale and each.state == "active"
        ]
        tasks = offers_of(((agent.name, agent.tags, each) for agent in agents for each in agent.tasks), is_task=True)
        return tasks | offers_of(
            (agent.name, agent.tags, each) for agent in agents for each in agent.capabilities.values()
        )

    async def call(self, name: str, arguments: Any, conversation: Conversation | None = None) -> Any:
        return await AgentsExtension.of(self._node).call(
            name, arguments, namespace=self._namespace, timeout=CALL_S, conversation=conversation
        )

    async def stream(self, name: str, arguments: Any) -> AsyncGenerator[Any, None]:
        answers = AgentsExtension.of(self._node).call(name, arguments, namespace=self._namespace, stream=True)
        try:
            async for item in answers:
                yield item
        finally:
            await answers.aclose()

    async def submit(self, name: str, arguments: Any) -> str:
        return (await TasksExtension.of(self._node).engine.submit(name, arguments, namespace=self._namespace)).id

    async def events(self, id: str, after: int = 0) -> AsyncGenerator[Event, None]:
        async with aclosing(TasksExtension.of(self._node).engine.task(id).events(after)) as events:
            async for event in events:
                yield event

    async def questions(self, id: str) -> list[str]:
        return [each.name for each in (await TasksExtension.of(self._node).engine.task(id).refresh()).open_questions]

    async def answer(self, id: str, value: Any, question: str | None = None) -> None:
        await TasksExtension.of(self._node).engine.task(id).answer(value, question=question)

    async def cancel(self, id: str) -> None:
        await TasksExtension.of(self._node).engine.task(id).cancel()

    def changes(self) -> AsyncIterator[Any]:
        return aiter(self._node.space(SPACE).watch())


Described = tuple[str, tuple[str, ...], Capability]  # an agent's name, its tags, and one capability


def offers_of(described: Iterable[Described], *, is_task: bool = False) -> dict[str, Offer]:
    """Return the offers by name. If several agents offer one, the description of the newest version is used."""
    found: dict[str, Offer] = {}
    for agent, tags, each in described:
        known = found.get(each.name)
        if known is None or _order(known.version) < _order(each.version):
            offer = Offer(
                each.name, each.version, each.description, (*tags, *each.tags), each.streams, is_task, each.arguments,
                each.result,
            )  # fmt: skip
        else:
            offer = known
        agents = known.agents if known else ()
        found[each.name] = replace(offer, agents=agents if agent in agents else (*agents, agent))
    return dict(sorted(found.items()))


class NoSkill(LookupError):
    """The named skill is not offered, or no skill was named and there is not exactly one."""


def the_one(offers: Mapping[str, Offer], name: str) -> Offer:
    """Return the offer ``name`` or, without a name, the only one. Raises ``NoSkill``."""
    if name in offers:
        return offers[name]
    if name or len(offers) != 1:
        wrong = f"nobody offers {name!r} here now" if name else "say which skill is meant"
        raise NoSkill(f"{wrong}; there are: {', '.join(offers) or 'none'}")
    return next(iter(offers.values()))


def _order(version: str) -> tuple[tuple[int, str], ...]:
    """``1.10`` is newer than ``1.9``."""
    return tuple((int(part), "") if part.isdecimal() else (-1, part) for part in version.split("."))
