"""The backend with which ``Remote`` talks to agents of the mesh, on any node."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import aclosing
from dataclasses import replace
from typing import TYPE_CHECKING, Any, TypeAlias

from msgspec import structs

from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.agents.agent import Agent
from gossamer.mesh.extensions.agents.conversation import Conversation
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.agents.results import Marked
from gossamer.mesh.extensions.tasks.journal.errors import NotAsked, UnknownTask
from gossamer.mesh.integrations.gateway.backends.base import CONTEXTS_MAX, NoEndpoint, Reply, Turn
from gossamer.mesh.integrations.gateway.backends.conversation_state import ConversationState
from gossamer.mesh.integrations.gateway.base.mesh_access import NodeAccess, Offer, is_answer, the_one, value_of
from gossamer.mesh.integrations.gateway.base.values import NoParameter, to_answer, to_parts, with_parts
from gossamer.mesh.messaging.content.part import Part
from gossamer.transport.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.api.handle import TaskHandle
    from gossamer.mesh.extensions.tasks.journal.status import TaskEvent

    Emitted: TypeAlias = list[tuple[TaskEvent, list[Part]]]


class MeshBackend:
    """A ``Backend`` for the agents of the mesh. An address is the name of an agent, or ``AGENT/SKILL``.

    If the skill is a task, a turn lasts until the task ends or asks a question. The next turn in the same context
    answers the question.
    """

    def __init__(self, node: CoreNode, namespace: str = "default") -> None:
        self._node = node
        self._namespace = namespace
        self._addresses: dict[str, str] = {}
        self._conversations: BoundedDict[tuple[str, str], Conversation] = BoundedDict(CONTEXTS_MAX)
        # The tasks that wait for an answer, each with the event that asked.
        self._asking: BoundedDict[tuple[str, str], tuple[TaskHandle, TaskEvent]] = BoundedDict(CONTEXTS_MAX)

    async def register_endpoint(self, name: str, address: str) -> None:
        self._addresses[name] = address

    async def spawn_local_agent(self, agent: Agent) -> str:
        """Add ``agent`` to the node, and return its name."""
        AgentsExtension.of(self._node).add(agent)
        self._addresses[agent.name] = agent.name
        return agent.name

    async def connect(self, name: str) -> str:
        address = self._addresses.get(name, name)  # an agent of the mesh is known by its own name
        await self._offer(address)
        return address

    def _access_to(self, address: str) -> NodeAccess:
        return NodeAccess(self._node, self._namespace, agent=address.partition("/")[0])

    async def _offer(self, address: str) -> Offer:
        agent, _, skill = address.partition("/")
        if not agent or not (offers := await self._access_to(address).offers()):
            raise NoEndpoint(agent, "no reachable node has it")
        return the_one(offers, skill)

    async def send(self, connection: str, turn: Turn) -> Reply:
        key = (connection, turn.context)
        access = self._access_to(connection)
        if (asking := self._asking.pop(key, None)) is not None:
            return await self._answer(*asking, turn, key)
        offer = await self._offer(connection)
        arguments = self._arguments(offer, turn, key)
        if offer.is_task:
            return await self._follow(await access.create(offer, arguments), turn, key, after=0)
        options: dict[str, Any] = {"namespace": self._namespace, "agent": access.scope.agent, "returns": Marked}
        options["version"] = offer.only_version
        if turn.context:
            options["conversation"] = conversation = self._conversations.get(key) or Conversation()
            self._conversations.set_newest(key, conversation)
            if (state := ConversationState.of(conversation.saved)).asks:
                conversation.saved = structs.replace(state, returns_refusal=turn.on_refusal is not None).as_saved()
        if offer.streams:
            async with aclosing(
                AgentsExtension.of(self._node).call(offer.name, arguments, stream=True, **options)
            ) as items:
                parts: list[Part] = []
                async for value, is_parts in items:
                    parts += _forward(with_parts(value, is_parts, offer.result), turn.on_part)
                return Reply.of(parts)
        value, is_parts = await AgentsExtension.of(self._node).call(offer.name, arguments, **options)
        state = ConversationState.of(options["conversation"].saved if turn.context else None)
        if state.is_refused and turn.on_refusal is not None:
            turn.on_refusal()
        return Reply.of_pieces(
            [[each] for each in to_parts(with_parts(value, is_parts, offer.result))], value, asks=state.asks
        )

    def _arguments(self, offer: Offer, turn: Turn, key: tuple[str, str]) -> dict[str, Any]:
        try:
            return offer.arguments_from(turn.parts, context_id=turn.context)
        except NoParameter:
            # Nothing was sent, so the question of an imported agent is still open.
            conversation = self._conversations.get(key)
            is_asking = conversation is not None and ConversationState.of(conversation.saved).asks
            if is_asking and turn.on_refusal is not None:
                turn.on_refusal()
            raise

    async def _answer(self, task: TaskHandle, asked: TaskEvent, turn: Turn, key: tuple[str, str]) -> Reply:
        """Answer a question. If the answer is refused, the next turn still belongs to this task."""
        question = task.known.find_question(asked.text)
        value = _plain_answer(turn.parts, None if question is None else question.returns)
        try:
            await task.answer(value, question=asked.text, strict=True)  # a late one answers no later question
        except UnknownTask:
            raise
        except Exception as refused:
            self._asking.set_newest(key, (task, asked))
            status = await task.refresh()
            if status.end is None and _is_open(task, asked.text):
                # After another error, such as ``NoQuorum``, the answer may still take effect.
                if isinstance(refused, NotAsked) and turn.on_refusal is not None:
                    turn.on_refusal()
                raise
            self._asking.pop(key, None)
            return Reply.of_refusal(refused, await self._follow(task, turn, key, after=asked.seq))
        reply = await self._follow(task, turn, key, after=asked.seq)
        # The task runs the validators of the type itself. If one fails, it asks again under the same name.
        asking = self._asking.get(key)
        if asking is not None and asking[1].text == asked.text and turn.on_refusal is not None:
            turn.on_refusal()
        return reply

    async def _follow(self, task: TaskHandle, turn: Turn, key: tuple[str, str], *, after: int) -> Reply:
        """Forward what a task emits, until it has ended or asks a question."""
        emitted: Emitted = []
        was_asking = after > 0
        async with aclosing(task.events(after, repeat_seq=True)) as events:
            async for event in events:
                if event.voided:
                    emitted = _drop_void(emitted, event, turn)
                if event.question is not None:
                    was_asking = True
                    if _is_open(task, event.text):
                        self._asking.set_newest(key, (task, event))
                        pieces = [[Part(text=event.question)], to_parts(value_of(event))]
                        return replace(Reply.of_pieces(pieces, task, asks=True), remark=event.refusal)
                elif was_asking and is_answer(event):
                    was_asking = False
                elif event.value is not None and event.state != "completed":
                    emitted.append((event, _forward(value_of(event), turn.on_part)))
        value = await task
        end = task.known.end
        assert end is not None
        result = with_parts(value, end.is_parts, await self._access_to(key[0]).result_schema(task))
        parts = [part for _, sent in emitted for part in sent]
        return Reply.of_task(parts, to_parts(result), task)

    async def health_check(self, name: str) -> bool:
        agent = self._addresses.get(name, name).partition("/")[0]
        return any(
            each.name == agent and each.is_callable and not each.stale
            for each in AgentsExtension.of(self._node).list(namespace=self._namespace)
        )

    async def close(self) -> None:
        self._conversations.clear()
        self._asking.clear()


def _forward(value: Any, on_part: Callable[[Part], None] | None) -> list[Part]:
    """Return the parts of a value, and pass each to ``on_part``."""
    parts = to_parts(value)
    if on_part is not None:
        for part in parts:
            on_part(part)
    return parts


def _drop_void(emitted: Emitted, event: TaskEvent, turn: Turn) -> Emitted:
    """Return what is left of ``emitted`` after ``event``, and pass the other parts to ``on_void``."""
    if turn.on_void is not None:
        turn.on_void([part for earlier, parts in emitted if earlier.step_try in event.voided for part in parts])
    return [(earlier, parts) for earlier, parts in emitted if earlier.step_try not in event.voided]


def _is_open(task: TaskHandle, question: str) -> bool:
    status = task.known
    return (
        question in status.question_records.of_children.open
        if status.origin_of(question)
        else question not in status.outcomes
    )


def _plain_answer(parts: tuple[Part, ...], returns: Any) -> Any:
    is_file = len(parts) == 1 and parts[0].text is None and parts[0].data is None
    return parts[0] if is_file and not returns else to_answer(parts, returns)
