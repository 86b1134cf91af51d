"""The control requests about agents."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import asdict
from typing import Annotated, Any, ClassVar

from msgspec import Meta

from mesh.core.control_request import ControlRequest, ControlStream, Name, Seconds, member
from mesh.core.node import CoreNode
from mesh.trust.policy import Need
from mesh.work.agents.extension import AgentsExtension
from mesh.work.agents.pools import pools
from mesh.work.agents.records import AgentRecord, Capability, check_word
from mesh.work.agents.results import Marked
from mesh.work.agents.wire import DRAIN


class Agents(ControlRequest, frozen=True, tag="agents"):
    """The agents of all nodes. Each field is a filter, except ``all_versions``, which adds "task_versions"."""

    for_clients = True

    capability: Name | None = None
    type: Name | None = None
    tag: Name | None = None
    namespace: Name | None = None
    all_versions: bool = False

    async def answer(self, node: CoreNode) -> Any:
        agents = AgentsExtension.of(node).list(self.capability, type=self.type, tag=self.tag, namespace=self.namespace)
        if not self.all_versions:
            return [*map(agent_fields, agents)]
        return [
            {**agent_fields(each), "task_versions": [{"name": task.name, **_offer_fields(task)} for task in each.tasks]}
            for each in agents
        ]


class WatchAgents(ControlStream, frozen=True, tag="watch-agents"):
    """A stream with one item at once, and another whenever the answer to ``Agents`` may have changed."""

    for_clients = True

    async def items(self, node: CoreNode) -> AsyncGenerator[Any, None]:
        async with aclosing(AgentsExtension.of(node).host.directory.changes()) as changes:
            async for _ in changes:
                yield True


class Pools(ControlRequest, frozen=True, tag="pools"):
    """The capabilities of a namespace, with how many agents offer each and how busy they are."""

    for_clients = True

    namespace: Name = "default"

    async def answer(self, node: CoreNode) -> Any:
        agents = AgentsExtension.of(node).list(namespace=check_word("namespace", self.namespace))
        return [asdict(each) for each in await pools(node, agents)]


class Wanted(ControlRequest, frozen=True):
    """The base class of calls: the function of an agent, and its arguments. ``is_external``: the call is not made
    on behalf of this node's agents."""

    for_clients = delays_stop = True
    returns: ClassVar[Any] = None

    capability: Name
    arguments: Any = None
    version: Name | None = None
    namespace: Name = "default"
    agent: Name | None = None
    is_external: bool = False

    async def need(self, node: CoreNode) -> Need:
        return Need("capability", self.capability, self.namespace)


class Call(Wanted, frozen=True, tag="call"):
    """The answer of an agent that offers ``capability``."""

    timeout: Seconds = 30.0
    retries: Annotated[int, Meta(ge=0, le=100)] | None = None

    async def answer(self, node: CoreNode) -> Any:
        return await AgentsExtension.of(node).call(
            self.capability, self.arguments, timeout=self.timeout, retries=self.retries, version=self.version,
            namespace=self.namespace, agent=self.agent, is_external=self.is_external, returns=self.returns,
        )  # fmt: skip


class ExplainCall(Wanted, frozen=True, tag="explain-call"):
    """Which agents would be asked, the best first, and why."""

    async def answer(self, node: CoreNode) -> Any:
        return AgentsExtension.of(node).explain(
            self.capability, version=self.version, namespace=self.namespace, is_external=self.is_external
        )


class CallStream(Wanted, ControlStream, frozen=True, tag="call-stream"):
    """The items that an agent yields: a stream."""

    async def items(self, node: CoreNode) -> AsyncGenerator[Any, None]:
        answers = AgentsExtension.of(node).call(
            self.capability, self.arguments, stream=True, version=self.version, namespace=self.namespace,
            agent=self.agent, is_external=self.is_external, returns=self.returns,
        )  # fmt: skip
        async with aclosing(answers):
            async for item in answers:
                yield item


class MarkedCall(Call, frozen=True, tag="marked-call"):
    """Like ``Call``, but the answer is a ``Marked``."""

    returns = Marked


class MarkedCallStream(CallStream, frozen=True, tag="marked-call-stream"):
    """Like ``CallStream``, but each item is a ``Marked``."""

    returns = Marked


class Drain(ControlRequest, frozen=True, tag="drain"):
    """Let a node (default: this) finish its calls and steps, move its tasks, and take no more. ``end`` undoes it."""

    member: Name | None = None
    end: bool = False
    timeout: Seconds = 300.0

    async def answer(self, node: CoreNode) -> Any:
        to = node.id if self.member is None else member(self.member)
        return await node.request(to, DRAIN, not self.end, timeout=self.timeout)


def agent_fields(agent: AgentRecord) -> dict[str, Any]:
    """An agent as ``agents --json`` prints it."""
    return {
        "name": agent.name, "namespace": agent.namespace, "node": agent.node.as_dict(), "type": agent.type,
        "tags": list(agent.tags), "state": agent.state, "ready": agent.ready, "stale": agent.stale,
        "age_s": round(agent.age_s, 3), "callers": None if agent.callers is None else list(agent.callers),
        "capabilities": {name: _offer_fields(each) for name, each in agent.capabilities.items()},
        "tasks": {each.name: _offer_fields(each) for each in agent.tasks}, "problem": agent.problem,
    }  # fmt: skip


def _offer_fields(offer: Capability) -> dict[str, Any]:
    return {
        "version": offer.version, "tags": list(offer.tags), "idempotent": offer.idempotent, "streams": offer.streams,
        "description": offer.description, "arguments": offer.arguments, "result": offer.result,
        **({"title": offer.title, "hints": offer.hints} if offer.title or offer.hints else {}),
    }  # fmt: skip
