"""The directory of agents: one record per node, in a space that all members hold.

A record changes only when a node's agents do, which is rare. Liveness comes from the membership protocol and is not
stored, and load is reported in answers. So idle agents cost nothing. A record is valid only if the node that it
describes wrote it. Each private namespace has such a space of its own.
"""

from __future__ import annotations

import asyncio
import logging
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache

import msgspec

from mesh.agents.records import AgentRecord, Capability, Entry, State, decode, encode
from mesh.base.callbacks import Callbacks
from mesh.base.errors import MeshError
from mesh.core.extension import Context, Peer
from mesh.transport.identity import NodeId

SPACE = "mesh.agents"
LISTED_S = 600.0  # agents of an unresponsive node stay listed this long (a guess: a restart takes less)
RETENTION_S = 3600.0  # their record is removed after this time; a node that returns writes its own again
PRUNE_EVERY_S = 60.0
WRITE_AGAIN_S = 1.0  # delay before this node rewrites its record after another node changed it

log = logging.getLogger("gossamer.agents")

Offer = tuple[NodeId, Entry, Capability]

_node_of = lru_cache(4096)(NodeId.parse)


class Section:
    """One space of the directory. ``on_read`` receives each node whose record was read."""

    def __init__(self, context: Context, on_read: Callable[[NodeId], None]) -> None:
        self.context, self.space, self._on_read = context, context.space(SPACE), on_read
        self._me = context.id
        self._own: list[Entry] = []
        self.entries: dict[NodeId, list[Entry]] = {}
        self._changes = self.space.watch()
        self.following = context.spawn(self._follow(), "agents")
        for key in self.space.live_keys():
            self._read(key)

    def listed(self, node: NodeId, entries: list[Entry]) -> list[Entry]:
        """Those agents of ``node`` that belong here. So an outsider cannot attract the calls of a private namespace."""
        context = self.context
        if not context.may_write(node):
            return []
        if context.namespace is None:
            return [each for each in entries if not context.is_private(each.namespace)]
        return [each for each in entries if each.namespace == context.namespace]

    def publish(self, entries: list[Entry]) -> None:
        if (own := self.listed(self._me, entries)) != self._own:
            self._own = own
            self._write()

    def _write(self) -> None:
        key = str(self._me)
        if self._own:
            self.space.register(key).set(encode(self._own))
        elif key in self.space.live_keys():
            self.space.delete(key)
        self._read(key)

    async def _follow(self) -> None:
        async for event in self._changes:
            self._read(event.key)
            if event.key == str(self._me) and self.entries.get(self._me, []) != self._own:
                await asyncio.sleep(WRITE_AGAIN_S)
                with suppress(MeshError):  # writing to disk failed: retry at the next change
                    self._write()

    def _read(self, key: str) -> None:
        """Load the record under ``key``. It is ignored if another node wrote it, or if it cannot be decoded."""
        try:
            node = _node_of(key)
        except ValueError:
            return
        self.entries.pop(node, None)
        record = self.space.register(key)
        if (author := record.author) is not None and author.startswith(key):
            try:
                self.entries[node] = decode(record.value)
            except msgspec.ValidationError as wrong:
                log.warning("the agents of %s are not listed: %s", node.short, wrong)
        self._on_read(node)


class Directory:
    """What one node knows of all agents."""

    def __init__(self, context: Context) -> None:
        self._context, self._me = context, context.id
        self._clock = context.clock
        self._own: list[Entry] = []
        self._entries: dict[NodeId, list[Entry]] = {}
        self._offers: dict[tuple[str, str], list[Offer]] | None = None  # by namespace and capability
        self._named: dict[tuple[str, str], list[tuple[NodeId, Entry]]] = {}  # by namespace and name, as of ``_offers``
        self._unknown_since: dict[NodeId, float] = {}  # of nodes with a record that are in no member table
        self.watchers = Callbacks[Callable[[], object]]()  # an agent was added, removed or changed
        self._sections: dict[Context, Section] = {}
        self._unwatch = context.on_rights.add(self._on_rights)
        self._on_rights()

    def close(self) -> None:
        """Stop following changes."""
        self._unwatch()
        for each in self._sections.values():
            each.following.cancel()

    def publish(self, entries: list[Entry]) -> None:
        """Publish this node's agents to the members that may see them. Raises the errors of a write."""
        self._own = entries
        for each in self._sections.values():
            each.publish(entries)

    def _on_rights(self) -> None:
        contexts = self._context, *self._context.private.values()
        self._sections = {each: self._sections.get(each) or Section(each, self._merge) for each in contexts}
        for node in [*self._entries, *(node for each in self._sections.values() for node in each.entries)]:
            self._merge(node)
        for each in self._sections.values():
            with suppress(MeshError):  # writing to disk failed: retry at the next change
                each.publish(self._own)

    def _merge(self, node: NodeId) -> None:
        self._entries.pop(node, None)
        if found := [it for each in self._sections.values() for it in each.listed(node, each.entries.get(node, []))]:
            self._entries[node] = found
        self._offers = None
        self.watchers()

    async def prune(self) -> None:
        """Remove the records of nodes that have long been unresponsive. Only the first live writer does this."""
        while True:
            await asyncio.sleep(PRUNE_EVERY_S)
            now, peers = self._clock(), self._context.peers
            pruned = [each for each in self._sections.values() if self._is_first_writer(each)]
            unknown = (node for each in pruned for node in each.entries if node not in peers)
            self._unknown_since = {node: self._unknown_since.get(node, now) for node in unknown}
            for section in pruned:
                for node in [each for each in section.entries if not self._context.is_present(each)]:
                    if now - (peers[node].since if node in peers else self._unknown_since[node]) > RETENTION_S:
                        with suppress(MeshError):  # writing to disk failed: retry in the next round
                            section.space.delete(str(node))

    def _is_first_writer(self, section: Section) -> bool:
        before = (each.id for each in self._context.peers.values() if each.id < self._me and each.state == "alive")
        return section.context.may_write(self._me) and not any(map(section.context.may_write, before))

    def member(self, node: NodeId) -> Peer | None:
        """``node`` as the membership sees it."""
        return self._context.peers.get(node)

    def on_node(self, node: NodeId) -> list[Entry]:
        """The agents of one node."""
        return self._entries.get(node, [])

    def offers(self, namespace: str, function: str, agent: str | None = None) -> list[Offer]:
        """Return the providers of a capability, whether or not they can be called now. They are in the order of
        their nodes' keys, beginning at this node's: so each node has other ones first.

        With ``agent``, return the agents of that name. They are assumed to have the function, since the directory lists
        only capabilities.
        """
        if self._offers is None:
            offers, named = defaultdict(list), defaultdict(list)
            nodes = sorted(self._entries)
            at = bisect_left(nodes, self._me)
            for node in nodes[at:] + nodes[:at]:
                for entry in self._entries[node]:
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
            if (member := self._context.member(node)) is None or member.state == "left":
                continue
            since = None if self._context.is_present(node) else self._context.peers[node].since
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
