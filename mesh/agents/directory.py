"""The directory of agents: one record per node, in a space that all members hold.

A record changes only when a node's agents do, which is rare. Liveness comes from the membership protocol and is not
stored, and load is reported in answers. So idle agents cost nothing. A record is valid only if the node that it
describes wrote it.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress

import msgspec

from mesh.agents.records import AgentRecord, Capability, Entry, State, decode, encode
from mesh.base.callbacks import Callbacks
from mesh.base.errors import MeshError
from mesh.core.membership import Member
from mesh.protocol.facts import Fact
from mesh.state.space import Space
from mesh.transport.identity import NodeId

SPACE = "mesh.agents"
LISTED_S = 600.0  # agents of an unresponsive node stay listed this long (a guess: a restart takes less)
RETENTION_S = 3600.0  # their record is removed after this time; a node that returns writes its own again
PRUNE_EVERY_S = 60.0
WRITE_AGAIN_S = 1.0  # delay before this node rewrites its record after another node changed it

log = logging.getLogger("gossamer.agents")

Offer = tuple[NodeId, Entry, Capability]


class Directory:
    """What one node knows of all agents. ``members`` lists the members, ``clock`` is the event loop's time."""

    def __init__(
        self,
        me: NodeId,
        space: Space,
        members: Callable[[], list[Member]],
        clock: Callable[[], float],
        may_provide: Callable[[NodeId, str], bool] = lambda node, namespace: True,
    ) -> None:
        self._may_provide = may_provide
        self._claimed: dict[NodeId, list[Entry]] = {}  # also the agents that their node has no right to run
        self._me, self._space, self._list_members, self._clock = me, space, members, clock
        self._own: list[Entry] = []
        self._entries: dict[NodeId, list[Entry]] = {}
        self._offers: dict[tuple[str, str], list[Offer]] | None = None  # by namespace and capability
        self._named: dict[tuple[str, str], list[tuple[NodeId, Entry]]] = {}  # by namespace and name, as of ``_offers``
        self._members: dict[NodeId, Member] | None = None
        self._alive_at: dict[NodeId, float] = {}  # when each unresponsive node was last known to be alive
        self.on_change: Callable[[], object] = lambda: None  # an agent was added, removed or changed
        self.watchers = Callbacks[Callable[[], object]]()  # the same, for clients
        self._changes = space.watch()
        for key in space.live_keys():
            self._read(key)

    # -- what this node offers ---------------------------------------------------------------------------------------

    def publish(self, entries: list[Entry]) -> None:
        """Publish this node's agents to all members. Raises the errors of a write."""
        if entries != self._own:
            self._own = entries
            self._write()

    def _write(self) -> None:
        key = str(self._me)
        if self._own:
            self._space.register(key).set(encode(self._own))
        elif key in self._space.live_keys():
            self._space.delete(key)
        self._read(key)

    # -- what other nodes offer ----------------------------------------------------------------------------------------

    async def follow(self) -> None:
        """Apply changes to the directory until the node stops."""
        async for event in self._changes:
            self._read(event.key)
            if event.key == str(self._me) and self._claimed.get(self._me, []) != self._own:
                await asyncio.sleep(WRITE_AGAIN_S)
                with suppress(MeshError):  # writing to disk failed: retry at the next change
                    self._write()

    async def prune(self) -> None:
        """Remove the records of nodes that have long been unresponsive. Only the first live member does this."""
        while True:
            await asyncio.sleep(PRUNE_EVERY_S)
            now, alive = self._clock(), [each.id for each in self._list_members() if each.state == "alive"]
            if self._me != min(alive, default=None):
                continue
            for node in list(self._entries):
                if self.member(node) is None:
                    self._alive_at.setdefault(node, now)
                if now - self._alive_at.get(node, now) > RETENTION_S:
                    with suppress(MeshError):  # writing to disk failed: retry in the next round
                        self._space.delete(str(node))

    def on_fact(self, fact: Fact) -> None:
        """Invalidate the cached members after a membership event."""
        if fact.name.startswith("member."):
            self._members = None

    def _read(self, key: str) -> None:
        """Load the record under ``key``. It is ignored if another node wrote it, or if it cannot be decoded."""
        try:
            node = NodeId.parse(key)
        except ValueError:
            return
        self._entries.pop(node, None)
        self._claimed.pop(node, None)
        self._offers = None
        self.on_change()
        self.watchers()
        record = self._space.register(key)
        if (author := record.author) is None or not author.startswith(key):
            return
        try:
            self._claimed[node] = decode(record.value)
            self._entries[node] = self._allowed(node)
        except msgspec.ValidationError as wrong:
            log.warning("the agents of %s are not listed: %s", node.short, wrong)

    def _allowed(self, node: NodeId) -> list[Entry]:
        return [each for each in self._claimed[node] if self._may_provide(node, each.namespace)]

    def check_providers(self) -> None:
        """Rights have changed."""
        if (entries := {node: self._allowed(node) for node in self._claimed}) != self._entries:
            self._entries, self._offers = entries, None
            self.on_change()
            self.watchers()

    def member(self, node: NodeId) -> Member | None:
        """``node`` as the membership sees it."""
        if self._members is None:
            self._members = {each.id: each for each in self._list_members()}
            now = self._clock()
            for each in self._members.values():
                if each.state in ("alive", "suspect"):
                    self._alive_at.pop(each.id, None)
                else:
                    self._alive_at.setdefault(each.id, now)
            for removed in self._alive_at.keys() - self._members.keys() - self._entries.keys():
                del self._alive_at[removed]
        return self._members.get(node)

    def on_node(self, node: NodeId) -> list[Entry]:
        """The agents of one node."""
        return self._entries.get(node, [])

    def offers(self, namespace: str, function: str, agent: str | None = None) -> list[Offer]:
        """Return the providers of a capability, whether or not they can be called now.

        With ``agent``, return the agents of that name. They are assumed to have the function, since the directory lists
        only capabilities.
        """
        if self._offers is None:
            offers, named = defaultdict(list), defaultdict(list)
            for node, entries in self._entries.items():
                for entry in entries:
                    named[entry.namespace, entry.name].append((node, entry))
                    for each in entry.capabilities:
                        offers[entry.namespace, each.name].append((node, entry, each))
            self._offers, self._named = dict(offers), dict(named)
        if agent is None:
            return self._offers.get((namespace, function), [])
        return [
            (node, entry, next((each for each in entry.capabilities if each.name == function), Capability(function)))
            for node, entry in self._named.get((namespace, agent), [])
        ]

    def records(self) -> Iterator[AgentRecord]:
        """All agents, in the order of their names. Those of a node that has left, or that has not answered for
        ``LISTED_S``, are left out."""
        found = ((node, entry) for node, entries in self._entries.items() for entry in entries)
        for node, entry in sorted(found, key=lambda each: (each[1].namespace, each[1].name, each[0])):
            if (member := self.member(node)) is None or member.state == "left":
                continue
            since = self._alive_at.get(node)
            age = 0.0 if since is None else self._clock() - since
            if age > LISTED_S:
                continue
            state: State = entry.state
            if since is not None or (entry.problem and state == "active"):
                state = "disconnected"
            yield AgentRecord(
                entry.name, member, entry.namespace, entry.type, entry.tags, state, entry.is_ready, age,
                since is not None, {each.name: each for each in entry.capabilities}, entry.limit, entry.tasks,
                entry.callers, entry.problem,
            )  # fmt: skip
