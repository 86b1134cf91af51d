"""Answers the requests of commands, inside the running node."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from dataclasses import asdict
from pathlib import Path
from typing import Any

from crdt import TypeClash
from mesh import AgentRecord, Member, Node, Space
from mesh.agents.records import Capability
from mesh.agents.wire import DRAIN
from mesh.cli import requests as ask
from mesh.cli.task_answers import answer_task, watch_task
from mesh.diagnosis import Finding, diagnose
from mesh.protocol.facts import ClockAhead, Fact, PeerMisbehaved, PeerRefused
from mesh.transport.identity import NodeId

KEYS_MAX = 1000  # for shell completion
NOTICED_MAX = 64  # past events that are kept for `gossamer doctor`; the oldest is dropped
_NOTHING = object()  # not a value: None is one


class NotSo(Exception):
    """The request is well formed, but this node cannot fulfil it."""


class Answers:
    """Handles the control requests of one node.

    ``chaos`` allows the requests that inject faults. ``invitation`` has the settings to join as this node did.
    """

    def __init__(
        self, node: Node, data: Path, *, version: str, chaos: bool, invitation: Mapping[str, Any] | None = None
    ) -> None:
        self._node, self._data, self._version, self._chaos = node, data, version, chaos
        self._invitation = invitation or {}
        self._noticed: deque[dict[str, Any]] = deque(maxlen=NOTICED_MAX)

    def notice(self, fact: Fact) -> None:
        """Record the events that ``gossamer doctor`` needs, such as refused peers and clocks that are ahead."""
        match fact:
            case PeerRefused():
                peer = None if fact.peer is None else str(fact.peer)
                self._noticed.append({"kind": "refused", "address": fact.address, "reason": fact.reason, "peer": peer})
            case ClockAhead():
                self._noticed.append({"kind": "clock", "member": fact.origin.node.short, "by_ms": fact.by_ms})
            case PeerMisbehaved():
                self._noticed.append({"kind": "misbehaved", "member": fact.peer.short, "rule": fact.rule})

    async def diagnosis(self) -> list[Finding]:
        """Return the current findings of ``gossamer doctor``."""
        status_fields, listed, explained = [
            await self.answer(each) for each in (ask.Status(), ask.Members(), ask.Explain())
        ]
        return diagnose(status_fields, listed, explained)

    async def answer(self, request: ask.AnyRequest) -> Any:
        """Answer a request that is not a stream. Raises the node's errors, and ``NotSo``."""
        match request:
            case ask.Status():
                return self._status()
            case ask.Members():
                return [member_fields(each) for each in self._node.members()]
            case ask.Explain():
                return [*self._node.explain(), *self._noticed]
            case ask.Invite():
                node = self._node
                return {
                    "mesh": node.mesh_name, "name": node.name, "addresses": list(node.addresses), **self._invitation
                }  # fmt: skip
            case ask.Retire():
                self._node.retire(self._receiver(request.member))
                return True
            case ask.Leave():
                return True
            case ask.Get():
                value = self._node.space(request.space).get(request.key, _NOTHING)
                if value is _NOTHING:
                    raise NotSo(f"the space {request.space!r} has no key {request.key!r}")
                return value
            case ask.Keys():
                keys = self._node.space(request.space).live_keys()
                return sorted(key for key in keys if key.startswith(request.prefix))[:KEYS_MAX]
            case ask.Text():
                return self._node.space(request.space).text(request.key).value
            case ask.Write():
                return await self._write(request)
            case ask.DropSpace():
                return await self._node.drop_space(request.space)
            case ask.Dump():
                space = self._node.space(request.space)
                return {
                    "space": request.space, "clock": dict(space.clock), "digest": space.digest(), "value": space.value
                }  # fmt: skip
            case ask.Digest():
                return self._node.space(request.space).digest()
            case ask.Send():
                to = self._receiver(request.to)
                return await self._node.send(
                    to, request.body, durable=request.durable, ack=request.ack, ttl=request.ttl,
                    priority=request.priority, key=request.key,
                )  # fmt: skip
            case ask.Publish():
                await self._node.publish(request.topic, request.body)
                return True
            case ask.DeadLetters():
                return [
                    {"id": each.id, "to": str(each.to), "body": each.body, "reason": each.reason, "tries": each.tries,
                     "made_ms": each.created_ms}
                    for each in self._node.dead_letters()
                ]  # fmt: skip
            case ask.Redeliver(letter=letter, to=None):
                return await self._node.redeliver(letter)
            case ask.Redeliver(letter=letter, to=str() as other):
                return await self._node.redeliver(letter, self._receiver(other))
            case ask.PendingLetters(to=other):
                return [
                    {
                        "id": each.id,
                        "to": str(each.to),
                        "body": each.body,
                        "tries": each.tries,
                        "made_ms": each.created_ms,
                    }
                    for each in self._node.pending_letters(None if other is None else self._receiver(other))
                ]
            case ask.DiscardLetters():
                return self._node.discard_letters(self._receiver(request.to))
            case ask.Ask():
                to = self._receiver(request.to)
                return await self._node.request(
                    to, request.name, request.body, timeout=request.timeout, priority=request.priority, key=request.key
                )
            case ask.Agents(capability=capability, type=kind, tag=tag, namespace=namespace):
                return [
                    agent_fields(each)
                    for each in self._node.agents(capability, type=kind, tag=tag, namespace=namespace)
                ]
            case ask.Pools(namespace=namespace):
                return [asdict(each) for each in await self._node.namespace(namespace).pools()]
            case ask.Call():
                return await self._node.call(
                    request.capability, request.arguments, timeout=request.timeout, retries=request.retries,
                    version=request.version, namespace=request.namespace, agent=request.agent,
                )  # fmt: skip
            case ask.ExplainCall():
                return self._node.explain_call(request.capability, version=request.version, namespace=request.namespace)
            case ask.Drain(member=member, end=end, timeout=timeout):
                to = self._node.id if member is None else self._receiver(member)
                return await self._node.request(to, DRAIN, not end, timeout=timeout)
            case ask.TaskRequest():
                return await answer_task(self._node, request)
            case ask.BlobPut(path=path, copies=copies, keep=keep):
                ref = await self._node.blobs.put(Path(path), copies, keep=keep)
                return {"ref": str(ref), "bytes": ref.size, "copies": ref.copies}
            case ask.BlobDelete():
                return await self._node.blobs.delete(request.ref)
            case ask.Cut():
                self._needs_chaos()
                self._node.chaos_cut([NodeId.parse(each) for each in request.nodes])
                return True
            case ask.Heal():
                self._needs_chaos()
                self._node.chaos_heal()
                return True
            case _:
                raise NotSo(f"{type(request).__name__} is a stream")

    async def _write(self, request: ask.Write) -> Any:
        space = self._node.space(request.space)
        answer: Any = None
        match request:
            case ask.Put(key=key, value=value):
                space.register(key).set(value)
            case ask.Increment(key=key, amount=amount):
                counter = space.counter(key)
                if amount >= 0:
                    counter.increment(amount)
                else:
                    counter.decrement(-amount)
                answer = counter.value
            case ask.Add(key=key, value=value):
                _set(space, key).add(value)
            case ask.Remove(key=key, value=value):
                _set(space, key).discard(value)
            case ask.Field(key=key, field=field, value=value):
                space.map(key)[field] = value
            case ask.Edit(key=key, base=base, new=new):
                space.text(key).edit(new, base)
            case ask.Delete(key=key):
                space.delete(key)
        await space.flush()
        if request.confirm is not None:
            await space.confirm(request.confirm, timeout=request.timeout)
        return answer

    def stream(self, request: ask.AnyStream) -> AsyncGenerator[Any, None]:
        """Return the items of a stream. It starts at the first step of the iteration."""
        match request:
            case ask.Watch():
                return self._watch(request)
            case ask.Subscribe():
                return self._subscribe(request)
            case ask.CallStream():
                return self._call(request)
            case ask.TaskWatch():
                return watch_task(self._node, request)
            case ask.BlobGet():
                return self._node.blobs.read(request.ref)

    async def _call(self, request: ask.CallStream) -> AsyncGenerator[Any, None]:
        answers = self._node.call(
            request.capability, request.arguments, stream=True, version=request.version, namespace=request.namespace,
            agent=request.agent,
        )  # fmt: skip
        async with aclosing(answers):
            async for item in answers:
                yield item

    async def _watch(self, request: ask.Watch) -> AsyncGenerator[Any, None]:
        async for event in self._node.space(request.space).watch(request.key):
            yield {
                "space": request.space, "key": event.key, "path": list(event.path), "type": event.type,
                "value": event.value, "origin": str(event.origin), "local": event.local,
            }  # fmt: skip

    async def _subscribe(self, request: ask.Subscribe) -> AsyncGenerator[Any, None]:
        reported = 0
        async with self._node.subscribe(request.pattern) as messages:
            async for message in messages:
                if messages.dropped > reported:
                    yield {"dropped": messages.dropped - reported}
                    reported = messages.dropped
                yield {
                    "topic": message.topic, "body": message.body, "sender": str(message.sender), "id": message.id
                }  # fmt: skip

    def _status(self) -> dict[str, Any]:
        node = self._node
        members = node.members()
        states = {state: sum(each.state == state for each in members) for state in ("alive", "suspect", "down", "left")}
        return {
            "id": str(node.id), "name": node.name, "mesh": node.mesh_name, "addresses": list(node.addresses),
            "data": str(self._data), "pid": os.getpid(), "version": self._version, "members": states,
            "loopback_only": node.is_loopback_only, "chaos": self._chaos,
        }  # fmt: skip

    def _receiver(self, text: str) -> NodeId | str:
        try:
            return NodeId.parse(text)
        except ValueError:
            return text  # a name

    def _needs_chaos(self) -> None:
        if not self._chaos:
            raise NotSo("this node does not allow faults on purpose; start it with: gossamer up --chaos")


def _set(space: Space, key: str) -> Any:
    """The set under ``key``, of whichever of the two kinds is there; a new one is add-wins."""
    try:
        return space.set(key)
    except TypeClash as clash:
        try:
            return space.set(key, remove_wins=True)
        except TypeClash:
            raise clash from None


def agent_fields(agent: AgentRecord) -> dict[str, Any]:
    """An agent as ``agents --json`` prints it."""
    return {
        "name": agent.name, "namespace": agent.namespace, "node": member_fields(agent.node), "type": agent.type,
        "tags": list(agent.tags), "state": agent.state, "ready": agent.ready, "stale": agent.stale,
        "age_s": round(agent.age_s, 3), "callers": None if agent.callers is None else list(agent.callers),
        "capabilities": {name: _offer_fields(each) for name, each in agent.capabilities.items()},
        "tasks": {each.name: _offer_fields(each) for each in agent.tasks},
    }  # fmt: skip


def _offer_fields(offer: Capability) -> dict[str, Any]:
    return {
        "version": offer.version, "tags": list(offer.tags), "idempotent": offer.idempotent, "streams": offer.streams,
        "description": offer.description, "arguments": offer.arguments, "result": offer.result,
    }  # fmt: skip


def member_fields(member: Member) -> dict[str, Any]:
    """A member as ``members --json`` prints it."""
    return {
        "id": str(member.id), "name": member.name, "state": str(member.state), "addresses": list(member.addresses),
        "incarnation": member.incarnation, "rtt_ms": member.rtt_ms,
    }  # fmt: skip
