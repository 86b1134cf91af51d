"""The requests with which commands and clients list, call and drain agents through a node."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import AbstractContextManager, aclosing, nullcontext
from dataclasses import asdict
from typing import Any, Literal

import msgspec

from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.control.machine.async_client import AsyncClient
from gossamer.mesh.core.control_request import (
    ControlQuery,
    ControlRequest,
    ControlStream,
    DangerousRequest,
    Name,
    Seconds,
    member,
)
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.agents.conversation import Conversation
from gossamer.mesh.extensions.agents.drain import danger_of_drain
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.agents.pools import pools
from gossamer.mesh.extensions.agents.records import AgentRecord, Capability, check_word
from gossamer.mesh.extensions.agents.results import Marked
from gossamer.mesh.extensions.agents.wire import DRAIN
from gossamer.mesh.messaging.content.spans import Parent
from gossamer.mesh.trust.policy import Need
from gossamer.transport.identity import NodeId

CREW_ANSWER_S = 2.0  # less than the timeout of a probe: a warm-up may block the event loop of its node


class Agents(ControlQuery, frozen=True, tag="agents"):
    """The agents of all nodes. Each field is a filter, except ``all_versions``, which adds "task_versions"."""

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


class WatchAgents(ControlQuery, ControlStream, frozen=True, tag="watch-agents"):
    """A stream with one item at once, and another whenever the answer to ``Agents`` may have changed."""

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        async with aclosing(AgentsExtension.of(node).host.directory.changes()) as changes:
            async for _ in changes:
                yield True


class WarmingUp(ControlRequest, frozen=True, tag="warming-up"):
    """Whether an agent on this node has yet to finish its warm-up. The first node of a crew answers for all."""

    async def answer(self, node: CoreNode) -> Any:
        agents = AgentsExtension.of(node)
        try:
            async with asyncio.timeout(CREW_ANSWER_S):
                for directory in sorted(agents.awaited_crew):
                    if await AsyncClient(directory).ask("warming-up"):
                        return True
                    agents.awaited_crew.discard(directory)
        except TimeoutError, ControlError:
            return True  # that node may still be importing its program
        return agents.is_warming_up


class Pools(ControlQuery, frozen=True, tag="pools"):
    """The capabilities of a namespace, with how many agents offer each and how busy they are."""

    namespace: Name = "default"

    async def answer(self, node: CoreNode) -> Any:
        agents = AgentsExtension.of(node).list(namespace=check_word("namespace", self.namespace))
        return [asdict(each) for each in await pools(node, agents)]


class Turn(msgspec.Struct):
    """The state of a ``Conversation``, which stays with the client."""

    id: str
    saved: Any
    observed: list[Any]
    interrupted: bool
    provider: tuple[bytes, str] | None

    def conversation(self) -> Conversation:
        made = Conversation(self.id, self.saved)
        made.observed, made.interrupted = self.observed, self.interrupted
        made.provider = self.provider and (NodeId(self.provider[0]), self.provider[1])
        return made


class Wanted(ControlRequest, frozen=True):
    """The base class of calls, with the arguments of ``Node.call``, which checks them.

    ``is_external``: the call is not made on behalf of this node's agents. ``trace``: the caller's span.
    ``form``: a result is the bare "value", is "marked" (see ``Marked``), or comes with what became of the "turn".
    """

    for_clients = delays_stop = True

    capability: str
    arguments: Any = None
    version: Any = None
    tags: Any = ()
    namespace: str = "default"
    agent: str | None = None
    key: str = ""
    is_external: bool = False
    form: Literal["value", "marked", "turn"] = "value"
    turn: Turn | None = None
    trace: str = ""

    async def need(self, node: CoreNode) -> Need:
        return Need("capability", self.capability, self.namespace)

    def call(self, node: CoreNode, **options: Any) -> Any:
        return AgentsExtension.of(node).call(
            self.capability,
            self.arguments,
            version=self.version,
            tags=self.tags,
            namespace=self.namespace,
            agent=self.agent,
            key=self.key,
            is_external=self.is_external,
            returns=Marked if self.form == "marked" else None,
            **options,
        )

    def span(self, node: CoreNode) -> AbstractContextManager[object]:
        """A span below that of the caller, if it has one."""
        if self.trace and (parent := Parent.parse(self.trace)):
            return AgentsExtension.of(node).context.spans.span("client", self.capability, parent)
        return nullcontext()


class Call(Wanted, frozen=True, tag="call"):
    """Call an agent that offers ``capability``. A client retries it at most ``retries`` times."""

    timeout: float | None = 30.0
    retries: int | None = None

    async def answer(self, node: CoreNode) -> Any:
        conversation = self.turn.conversation() if self.turn else None
        with self.span(node):
            value = await self.call(node, conversation=conversation, timeout=self.timeout, retries=self.retries)
        return (value, _outcome(conversation)) if self.form == "turn" else value


class CallStream(Wanted, ControlStream, frozen=True, tag="call-stream"):
    """Call a streaming capability. In the form "turn" each item is in a list, and None with the outcome follows."""

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        conversation = self.turn.conversation() if self.turn else None
        answers = self.call(node, conversation=conversation, stream=True)
        with self.span(node):
            async with aclosing(answers):
                async for item in answers:
                    yield [item] if self.form == "turn" else item
        if self.form == "turn":
            yield None, _outcome(conversation)


def _outcome(conversation: Conversation | None) -> Any:
    return conversation and (conversation.saved, conversation.provider)


class ExplainCall(Wanted, frozen=True, tag="explain-call"):
    """Which agents would be asked, the best first, and why."""

    repeatable = True

    async def answer(self, node: CoreNode) -> Any:
        return AgentsExtension.of(node).explain(
            self.capability, version=self.version, namespace=self.namespace, is_external=self.is_external
        )


class Drain(DangerousRequest, frozen=True, tag="drain"):
    """Let a node (default: this) finish its calls and steps, move its tasks, and take no more. ``end`` undoes it."""

    member: Name | None = None
    end: bool = False
    timeout: Seconds = 300.0

    async def danger(self, node: CoreNode) -> Danger | None:
        if self.end:
            return None
        return danger_of_drain(AgentsExtension.of(node).list(), self.member or str(node.id))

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
        "folder_version": agent.folder_version,
    }  # fmt: skip


def _offer_fields(offer: Capability) -> dict[str, Any]:
    return {
        "version": offer.version, "tags": list(offer.tags), "idempotent": offer.idempotent, "streams": offer.streams,
        "description": offer.description, "arguments": offer.arguments, "result": offer.result,
        **({"title": offer.title, "hints": offer.hints} if offer.title or offer.hints else {}),
        **({"internal": True} if offer.internal else {}),
        **({"is_imported": True} if offer.is_imported else {}),
    }  # fmt: skip
