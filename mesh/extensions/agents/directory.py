"""Service discovery for agents: the directory has one record per node, in a space that all members replicate.

A record changes only when a node's agents do, which is rare. Liveness comes from the membership protocol and is not
stored, and load is reported in answers. So idle agents cost nothing. A record is valid only if the node that it
describes wrote it. Each private namespace has such a space of its own.

A space keeps metadata for every node that ever wrote to it, which each new member fetches. So once most writers have
left, one member drops the space, and each node writes its record to a new, empty generation of it. That costs one write
per live node, and happens only after at least as many nodes have left.
"""

import asyncio
import logging
from bisect import bisect_left
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import suppress
from functools import lru_cache

import msgspec

from gossamer.mesh.base.callbacks import Callbacks
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context, Peer
from gossamer.mesh.extensions.agents.records import AgentEntry, AgentRecord, Capability, State, decode, encode
from gossamer.mesh.extensions.agents.spaces import SPACE, directory_spaces
from gossamer.transport.base import Timer
from gossamer.transport.identity import NodeId, Origin
from gossamer.transport.upkeep import Upkeep

DEPARTED_LOGS_MIN = 32  # fewer logs of departed nodes are not worth a new generation (a guess: they take 30 kB)
ABSENT_S = 60.0  # a node that is down for longer counts as departed (a guess: most partitions and restarts are shorter)
LISTED_S = 600.0  # agents of an unresponsive node stay listed this long (a guess: a restart takes less)
RETENTION_S = 3600.0  # their record is removed after this time; a node that returns writes its own again
PRUNE_EVERY_S = 60.0
WRITE_AGAIN_S = 1.0  # delay before this node rewrites its record after another node changed it, or a write failed

log = logging.getLogger("gossamer.agents")

Offer = tuple[NodeId, AgentEntry, Capability]
Key = tuple[NodeId, str]  # a provider: its node, and the agent there

_node_of = lru_cache(4096)(NodeId.parse)


def key_of(offer: Offer) -> Key:
    """Return the provider that makes ``offer``."""
    return offer[0], f"{offer[1].namespace}/{offer[1].name}"


def _named_offer(node: NodeId, entry: AgentEntry, function: str) -> Offer:
    return node, entry, next((each for each in entry.capabilities if each.name == function), Capability(function))


class Section:
    """One space of the directory. ``on_read`` receives each node whose record was read."""

    def __init__(self, context: Context, name: str, on_read: Callable[[NodeId], None]) -> None:
        self.context = context
        self.name = name
        self._on_read = on_read
        self._me = context.id
        self._own: list[AgentEntry] = []
        self.entries: dict[NodeId, list[AgentEntry]] = {}
        self._carried: dict[NodeId, float] = {}  # records of a dropped space that were not written again, since when
        self._repairing: Timer | None = None
        self._open()
        self._following = context.spawn(self._follow(), "agents")
        self._repair_soon()  # the disk may have the record of an earlier run

    def close(self) -> None:
        self._following.cancel()
        if self._repairing is not None:
            self._repairing.cancel()

    def _open(self) -> None:
        self.space = self.context.space(self.name)
        self._changes = self.space.watch()
        for key in self.space.live_keys():
            self._read(key)

    def listed(self, node: NodeId, entries: list[AgentEntry]) -> list[AgentEntry]:
        """Return the agents of ``node`` that belong in this space, so outsiders cannot attract private calls."""
        context = self.context
        if not context.rights.may_write(node):
            return []
        if context.namespace is None:
            return [each for each in entries if not context.rights.is_private(each.namespace)]
        return [each for each in entries if each.namespace == context.namespace]

    def publish(self, entries: list[AgentEntry]) -> None:
        if (own := self.listed(self._me, entries)) != self._own:
            self._own = own
            try:
                self.write()
            finally:
                self._repair_soon()

    def _is_outdated(self) -> bool:
        """Whether the record of this node differs from its agents."""
        return self.entries.get(self._me, []) != self._own and self.context.rights.may_write(self._me)

    def _repair_soon(self) -> None:
        if self._repairing is None and self._is_outdated():
            self._repairing = self.context.call_later(WRITE_AGAIN_S, self._repair)

    def _repair(self) -> None:
        self._repairing = None
        if self._is_outdated():
            with suppress(MeshError):  # writing to disk failed
                self.write()
            self._repair_soon()

    def write(self) -> None:
        self._reopen()
        key = str(self._me)
        if self._own:
            self.space.register(key).set(encode(self._own))
        elif self.space.get(key) is not None:
            self.space.delete(key)
        self._read(key)

    def _reopen(self) -> None:
        """Continue in the next generation if the space was dropped. The known records count until it has new ones."""
        if self.context.namespace is None and self.context.space(self.name) is not self.space:
            self._carried = dict.fromkeys(self.entries, self.context.clock()) | self._carried
            self._open()

    async def _follow(self) -> None:
        while True:
            changes = self._changes
            async for event in changes:
                self._reopen()
                if self._changes is not changes:
                    break
                self._read(event.key)
                if event.key == str(self._me):
                    self._repair_soon()
            with suppress(MeshError):  # the node stops, or writing to disk failed: ``expire`` retries
                self._reopen()
                if self._changes is not changes:
                    self.write()
            if self._changes is changes:
                return

    def expire(self) -> None:
        """Forget the carried records that their nodes have had time to write again."""
        if self._me in self._carried:
            with suppress(MeshError):  # writing to disk failed: retry in the next round
                self.write()
        now, peers = self.context.clock(), self.context.peers
        for node, since in [*self._carried.items()]:
            peer = peers.get(node)
            limit_s = ABSENT_S if peer is None or peer.is_present or peer.state == "left" else LISTED_S
            if node != self._me and now - max(since, since if peer is None else peer.since) > limit_s:
                self._read(str(node))

    def _read(self, key: str) -> None:
        """Load the record under ``key``. It is ignored if another node wrote it, or if it cannot be decoded."""
        try:
            node = _node_of(key)
        except ValueError:
            return
        self.entries.pop(node, None)
        self._carried.pop(node, None)
        record = self.space.register(key)
        if (author := record.author) is not None and author.startswith(key):
            try:
                self.entries[node] = decode(record.value)
            except msgspec.ValidationError as wrong:
                log.warning("the agents of %s are not listed: malformed directory record: %s", node.short, wrong)
        self._on_read(node)


class Directory:
    """One node's view of the agents of all nodes."""

    def __init__(self, context: Context) -> None:
        self._context, self._me = context, context.id
        self._clock = context.clock
        self._own: list[AgentEntry] = []
        self._entries: dict[NodeId, list[AgentEntry]] = {}
        self._offers: dict[tuple[str, str], list[Offer]] | None = None  # by namespace and capability
        self._named: dict[
            tuple[str, str], list[tuple[NodeId, AgentEntry]]
        ] = {}  # by namespace and name, as of ``_offers``
        self._unknown_since: dict[NodeId, float] = {}  # of nodes with a record that are in no member table
        self.watchers = Callbacks[Callable[[], object]]()  # an agent was added, removed or changed
        self.watchers.add(context.progress.notify)
        self._sections: dict[tuple[Context, str], Section] = {}
        self.is_closed = False
        self._on_rights()
        self._unwatch = context.rights.on_change.add(self._on_rights)

    def close(self) -> None:
        self.is_closed = True
        self._unwatch()
        for each in self._sections.values():
            each.close()
        self.watchers()

    async def changes(self) -> AsyncGenerator[None]:
        """Yield at once, and then after agents were added, removed or changed, until the node stops."""
        changed = asyncio.Event()
        end = self.watchers.add(changed.set)
        try:
            while not self.is_closed:
                changed.clear()
                yield
                await changed.wait()
        finally:
            end()

    def publish(self, entries: list[AgentEntry]) -> None:
        """Publish this node's agents to the members that may see them. Raises the errors of a write."""
        self._own = entries
        for each in self._sections.values():
            each.publish(entries)

    def _on_rights(self) -> None:
        root = self._context
        self._sections = {
            each: self._sections.get(each) or Section(*each, self._merge) for each in directory_spaces(root)
        }
        for node in [*self._entries, *(node for each in self._sections.values() for node in each.entries)]:
            self._merge(node)
        for each in self._sections.values():
            with suppress(MeshError):  # writing to disk failed: it is tried again
                each.publish(self._own)

    def _merge(self, node: NodeId) -> None:
        self._entries.pop(node, None)
        sections = [section for section in self._sections.values() if node in section.entries]
        if found := [entry for section in sections for entry in section.listed(node, section.entries[node])]:
            self._entries[node] = found
        self._offers = None
        self.watchers()

    async def prune(self) -> None:
        """Remove the records of nodes that have long been unresponsive. Only the first live writer does this."""
        while True:
            with Upkeep():
                await asyncio.sleep(PRUNE_EVERY_S)
            for each in self._sections.values():
                each.expire()
            if self._should_renew():
                with suppress(MeshError, ValueError):  # writing to disk failed, or the last generation is reached
                    await self._context.root.renew_space(SPACE)
                continue
            now, peers = self._clock(), self._context.peers
            pruned = [each for each in self._sections.values() if self._is_first_writer(each)]
            unknown = (node for each in pruned for node in each.entries if node not in peers)
            self._unknown_since = {node: self._unknown_since.get(node, now) for node in unknown}
            for section in pruned:
                for node in [each for each in section.entries if not self._context.is_present(each)]:
                    if now - (peers[node].since if node in peers else self._unknown_since[node]) > RETENTION_S:
                        with suppress(MeshError):  # writing to disk failed: retry in the next round
                            section.space.delete(str(node))

    def _should_renew(self) -> bool:
        """Whether most logs of ``SPACE`` belong to departed nodes, and this is the first live node with a record.

        A node that is alone may be partitioned, so it counts only those that have left.
        """
        context, section = self._context, self._sections[self._context, SPACE]
        now, peers, logs = self._clock(), context.peers, section.space.clock
        if len(logs) < DEPARTED_LOGS_MIN or not context.rights.may_write(self._me):
            return False
        able = (node for node in section.entries if context.is_present(node) and context.rights.may_write(node))
        if min(able, default=self._me) != self._me:
            return False
        is_alone = not any(each.is_present and each.id != self._me for each in peers.values())

        def has_ended(peer: Peer | None) -> bool:
            if peer is not None and (peer.is_present or peer.state == "left"):
                return not peer.is_present
            return not is_alone and (peer is None or now - peer.since > ABSENT_S)

        gone = sum(has_ended(peers.get(Origin.parse(actor).node)) for actor in logs)
        return gone >= max(DEPARTED_LOGS_MIN, len(logs) - gone)

    def _is_first_writer(self, section: Section) -> bool:
        before = (each.id for each in self._context.peers.values() if each.id < self._me and each.state == "alive")
        return section.context.rights.may_write(self._me) and not any(map(section.context.rights.may_write, before))

    def on_node(self, node: NodeId) -> list[AgentEntry]:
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
        return [_named_offer(node, entry, function) for node, entry in self._named.get((namespace, agent), [])]

    def records(self) -> Iterator[AgentRecord]:
        """All agents, in the order of their names. Those of a node that has left, or that has not answered for
        ``LISTED_S``, are left out."""
        found = ((node, entry) for node, entries in self._entries.items() for entry in entries)
        for node, entry in sorted(found, key=lambda each: (each[1].namespace, each[1].name, each[0])):
            if (member := self._context.members.get(node)) is None or member.state == "left":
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
                entry.callers, entry.problem, entry.folder_version,
            )  # fmt: skip
