"""The directory of agents: one record per node, in a space that all members hold.

A record changes only when a node's agents do, which is rare. Liveness comes from the membership protocol and is not
stored, and load is reported in answers. So idle agents cost nothing. A record is valid only if the node that it
describes wrote it.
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


class Directory:
    """What one node knows of all agents."""

    def __init__(self, context: Context) -> None:
        self._context, self._me, self._clock = context, context.id, context.clock
        self._space = space = context.space(SPACE)
        self._own: list[Entry] = []
        self._entries: dict[NodeId, list[Entry]] = {}
        self._offers: dict[tuple[str, str], list[Offer]] | None = None  # by namespace and capability
        self._named: dict[tuple[str, str], list[tuple[NodeId, Entry]]] = {}  # by namespace and name, as of ``_offers``
        self._unknown_since: dict[NodeId, float] = {}  # of nodes with a record that are in no member table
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
            if event.key == str(self._me) and self._entries.get(self._me, []) != self._own:
                await asyncio.sleep(WRITE_AGAIN_S)
                with suppress(MeshError):  # writing to disk failed: retry at the next change
                    self._write()

    async def prune(self) -> None:
        """Remove the records of nodes that have long been unresponsive. Only the first live member does this."""
        while True:
            await asyncio.sleep(PRUNE_EVERY_S)
            now, peers = self._clock(), self._context.peers
            if any(each.id < self._me and each.state == "alive" for each in peers.values()):
                continue
            unknown = {node: self._unknown_since.get(node, now) for node in self._entries if node not in peers}
            self._unknown_since = unknown
            for node in [each for each in self._entries if not self._context.is_present(each)]:
                if now - (unknown[node] if node in unknown else peers[node].since) > RETENTION_S:
                    with suppress(MeshError):  # writing to disk failed: retry in the next round
                        self._space.delete(str(node))

    def _read(self, key: str) -> None:
        """Load the record under ``key``. It is ignored if another node wrote it, or if it cannot be decoded."""
        try:
            node = _node_of(key)
        except ValueError:
            return
        self._entries.pop(node, None)
        self._offers = None
        self.on_change()
        self.watchers()
        record = self._space.register(key)
        if (author := record.author) is None or not author.startswith(key):
            return
        try:
            self._entries[node] = decode(record.value)
        except msgspec.ValidationError as wrong:
            log.warning("the agents of %s are not listed: %s", node.short, wrong)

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
