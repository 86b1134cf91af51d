"""Manages a node's partially replicated spaces: routes events and messages to them, and lets callers wait for them.

A *holder* is a member with a copy of a space, and a *keeper* is a holder that was chosen to store it. An invitation
is a ``Compare`` message that asks its receiver to become a keeper. In a hand-over, a holder waits until the keepers
have all its data, before it deletes its copy or stops.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice
from operator import itemgetter
from typing import Any, Protocol

from gossamer.crdt import LogClosed
from gossamer.mesh.base.dispatch import Handled
from gossamer.mesh.base.errors import MeshError, NotHandedOver, SpaceDropped, SpaceNotReady
from gossamer.mesh.base.messages import Compare, Have, Holds
from gossamer.mesh.base.waits import wait_for_event, wait_until
from gossamer.mesh.protocol.effects import Event, Gap, Held, Implied, Slot
from gossamer.mesh.protocol.generations import read_stream
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.base.unfinished_fetches import was_any_ready, was_ready
from gossamer.mesh.state.holders.audience import Audience
from gossamer.mesh.state.holders.directory import SPACE as DIRECTORY
from gossamer.mesh.state.holders.directory import Directory, may_be_partial
from gossamer.mesh.state.holders.exchange import Exchange
from gossamer.mesh.state.holders.holding import GATHER_NS, Holding
from gossamer.mesh.state.holders.offline_sources import OfflineSources
from gossamer.mesh.state.intake.block_fetches import Fetches
from gossamer.mesh.state.members.decisions import SPACE as DECISIONS
from gossamer.mesh.state.members.quorum import Quorum
from gossamer.mesh.state.members.repairs import Repairs
from gossamer.mesh.state.replica.replica import Replica
from gossamer.mesh.trust.privacy import Insiders
from gossamer.mesh.trust.statements import is_own_space
from gossamer.transport.base import MILLISECOND, SECOND, StorageFault
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.identity import NodeId, Origin

STAY_NS = 10 * SECOND  # an unused copy is kept this long after a start, an invitation or a command
LAST_WRITES_NS = 5 * SECOND  # holders that stop together wait this long for each other
POLL_NS = 50 * MILLISECOND  # how often ``until`` checks its condition, besides after each step
EARLY_MAX = 1024  # invitations that wait for the directory; beyond that the oldest is dropped, and comes again
LINKS_MAX = 64  # at most this many idle links to other holders stay open; further ones are opened on demand


class LocalReplicas(Protocol):
    """The part of ``Spaces`` that partial replication uses."""

    fetches: Fetches
    repairs: Repairs

    def create(self, stream: str, /) -> Replica | None: ...
    def delete(self, stream: str, /) -> None: ...
    def is_open(self, name: str, /) -> bool: ...
    def is_dropped(self, stream: str, /) -> bool: ...
    def needs_writer(self, stream: str, /) -> bool: ...
    def peer_holds(self, peer: NodeId, entries: Iterable[Have], /) -> None: ...
    def holders_changed(self, holding: Holding, /) -> None: ...


class Holders:
    """Keeps one ``Holding`` for each replica of a limited stream (``audience.py``)."""

    def __init__(
        self,
        services: Services,
        replicas: Mapping[str, Replica],
        copies: LocalReplicas,
        directory: Directory,
        quorum: Quorum,
    ) -> None:
        self._services = services
        self._replicas = replicas
        self._copies = copies
        self._quorum = quorum
        self._env = services.env
        self._me = services.identity.id
        self.directory = directory
        rights = services.rights
        if rights is None:
            self.audience = Audience(members=None, may_keep=lambda member, name: True)
        else:
            self.audience = Audience(members=Insiders(rights.trust).of_space, may_keep=rights.vouches)
        self.offline_sources = OfflineSources(services, quorum)
        self.holdings: dict[str, Holding] = {}  # by stream
        self._was_ready_at_start = was_any_ready(services.storage)
        self._stepped = asyncio.Event()  # wakes the calls of ``until``
        # Invitations that arrived before the directory's entry.
        self._early: BoundedDict[tuple[str, NodeId], Compare] = BoundedDict(EARLY_MAX)
        self._notes: set[tuple[Origin, NodeId]] = set()  # the entries of ``Directory.outstanding`` to delete next
        self._is_stopping = False
        self.handles: Handled = {Compare: self._on_compare, Holds: self._on_holds}
        directory.on_holders.add(self._on_directory)

    # -- which spaces ------------------------------------------------------------------------------------------------

    def add(self, replica: Replica) -> None:
        """Create a holding for ``replica`` if its stream is limited, unless it has one."""
        stream = replica.name
        if stream in self.holdings or not self.audience.is_limited(stream):
            return
        self._services.network.withhold(stream)
        exchange = Exchange(replica, self._copies.peer_holds)
        holding = Holding(replica, exchange, self.directory, self.audience, self._quorum, self._on_step)
        holding.is_open = self._copies.is_open(replica.title)
        holding.stays_until = self._env.mono() + STAY_NS
        if self._is_stopping:
            holding.stop()
        self.holdings[stream] = holding
        holding.wake()

    def limit(self, replica: Replica, replicas: int) -> Holding:
        """Make a space partial, with at least that many keepers."""
        if self.audience.fixed(replica.name) is None:
            self.audience.partial.add(replica.name)
        self.add(replica)
        holding = self.holdings[replica.name]
        if replicas > holding.replicas or self._me not in holding.entries:
            holding.replicas = max(holding.replicas, replicas)
            holding.place()
            holding.register()
            holding.wake()
        return holding

    def remove(self, stream: str) -> None:
        """End the holding of ``stream``, and delete this node's entry in the directory."""
        holding = self.holdings.pop(stream, None)
        if holding is not None:
            holding.close()
            self.directory.set_holder(self._me, stream, None)

    def private_replicas(self) -> list[Replica]:
        """Return the program's private spaces that this node may still hold."""
        private = (holding for stream, holding in self.holdings.items() if self.audience.fixed(stream) is not None)
        replicas = (holding.replica for holding in private if not holding.is_excluded)
        return [replica for replica in replicas if not is_own_space(replica.title)]

    def counted_for(self, stream: str) -> list[NodeId]:
        """Return the other members that count for ``stream``: its holders if it is partial, and otherwise all."""
        holding = self.holdings.get(stream)
        return self._quorum.counted() if holding is None else holding.counted()

    def is_deleting(self, stream: str) -> bool:
        """Whether this node's copy is about to be deleted. Such a copy must not confirm any write."""
        holding = self.holdings.get(stream)
        return holding is not None and holding.is_leaving and not holding.is_stopping

    def may_report(self, peer: NodeId, stream: str) -> bool:
        """Whether this node may report to ``peer`` what its disk has of ``stream``."""
        return self.audience.allows(peer, stream) and not self.is_deleting(stream)

    def audience_changed(self) -> None:
        """Review all spaces, because ``Audience.members`` or ``may_keep`` may now give other answers."""
        for stream in sorted(self.directory.holders.keys() - self.audience.partial):
            self._on_directory(stream)
        for stream, replica in [*self._replicas.items()]:
            self.add(replica)
            if stream in self.holdings and not self.audience.is_limited(stream):
                self.remove(stream)
                for log in [log for log in replica.logs.values() if log.saved.seq]:
                    self._services.feed(Held(log.slot, 0, log.saved if log is replica.state.own else log.head, None, 0))
        for holding in self.holdings.values():
            holding.place()
            holding.wake()

    def _on_directory(self, stream: str) -> None:
        if self._copies.is_dropped(stream) or self._services.journal.is_closed:
            return
        if stream not in self.audience.partial:
            name, _ = read_stream(stream)
            listed = self.directory.holders.get(stream, ())
            if self._services.rights is not None and not any(self.audience.may_keep(node, name) for node in listed):
                return  # a reader must not make the members delete their copies
            self.audience.partial.add(stream)
            self._services.network.withhold(stream)
        if (replica := self._replicas.get(stream)) is not None:
            self.add(replica)
            self.holdings[stream].wake()
        else:
            self._services.later(lambda: self._restore(stream))
        for invited_to, peer in list(self._early):
            if invited_to == stream:
                self._services.later(partial(self._on_compare, peer, self._early.pop((stream, peer))))

    def _restore(self, stream: str) -> None:
        """Create a missing replica for which this node is listed, or else delete the entry, since others rely on it."""
        if self._me in self.directory.holders.get(stream, ()) and self._create(stream) is None:
            self.directory.set_holder(self._me, stream, None)

    def _create(self, stream: str) -> Replica | None:
        try:
            return None if self._is_stopping else self._copies.create(stream)
        except StorageFault:
            self._services.emit_dropped(DropReason.DISK_UNREADABLE)
            return None

    def _on_step(self, holding: Holding) -> None:
        if holding.may_delete:
            replica = holding.replica
            own = [log for log in replica.logs.values() if log.slot.origin.node == self._me and log.head.seq]
            ended = [(log.slot, log.head.seq) for log in own if replica.doc.end_of(log.actor) is None]
            self._copies.delete(holding.stream)
            for slot, seq in ended:  # on disk after the deletion, so that these logs cannot continue
                self.directory.set_ended(slot, seq)
        self._copies.holders_changed(holding)
        self._stepped.set()

    # -- events and messages -----------------------------------------------------------------------------------------

    def on_event(self, stream: str, event: Event) -> None:
        """Handle an event that would go to the overlay if this were an ordinary space."""
        holding = self.holdings.get(stream)
        if holding is not None and isinstance(event, Held):
            holding.on_held(event)
        elif holding is not None and isinstance(event, Gap | Implied):
            holding.exchange.compare([event.peer])
            holding.wake(GATHER_NS)

    def _on_compare(self, peer: NodeId, compare: Compare) -> None:
        stream = compare.stream
        if not (self.audience.allows(peer, stream) and self.audience.allows(self._me, stream)):
            return
        is_invited = compare.replicas and stream not in self.holdings and self.audience.is_limited(stream)
        if is_invited and self._services.journal.fault is None:
            replica = self._create(stream)
            if replica is not None:
                self.limit(replica, compare.replicas)
        if (holding := self.holdings.get(stream)) is not None:
            holding.on_compare(peer, compare)
        elif compare.replicas and may_be_partial(stream) and not self.audience.is_limited(stream):
            self._early[stream, peer] = compare

    def _on_holds(self, peer: NodeId, answer: Holds) -> None:
        if (holding := self.holdings.get(answer.stream)) is not None:
            holding.on_answer(peer, answer)

    def members_changed(self) -> None:
        for holding in self.holdings.values():
            holding.is_placed = False
            holding.wake(GATHER_NS)

    def is_placed(self, stream: str) -> bool:
        """Whether it is decided which members hold ``stream``."""
        holding = self.holdings.get(stream)
        return holding is None or holding.is_placed

    def disks(self, stream: str) -> list[NodeId]:
        """Return the holders with a disk that count for ``confirm``. An ordinary space has none."""
        holding = self.holdings.get(stream)
        return [] if holding is None else holding.disks()

    def lost(self, peer: NodeId) -> None:
        """Compare with ``peer`` again, because its link has ended and frames may have been lost."""
        for holding in self.holdings.values():
            if peer in holding.exchange.partners:
                holding.exchange.compare([peer])
                holding.wake(GATHER_NS)

    def partners(self) -> Iterable[NodeId]:
        """Return the members to which links should stay open."""
        nodes = dict.fromkeys(node for holding in self.holdings.values() for node in holding.exchange.partners)
        return [*islice(nodes, LINKS_MAX)]

    def describe(self) -> list[dict[str, Any]]:
        """Return a row for each partial space, with its holders that are online or may return, keepers first."""
        table = self._services.network.table
        rows = []
        for stream, entries in sorted(self.directory.holders.items()):
            holders = []
            for node, entry in entries.items():
                member = table.get(node)
                if self._quorum.why_gone(node) or (member is None and not self._quorum.counts(node)):
                    continue
                name = node.short if member is None else member.record.name
                state = "down" if member is None else member.state.word
                role = "keeper" if entry.is_keeper else "user"
                row = {"id": str(node), "name": name, "role": role, "state": state, "ready": entry.is_complete}
                holders.append(row)
            if holders and not self._copies.is_dropped(stream):
                title, _ = read_stream(stream)
                replicas = max(entry.replicas for entry in entries.values())
                holders.sort(key=itemgetter("role", "name"))
                rows.append({"name": title, "replicas": replicas, "holders": holders})
        return rows

    # -- clean-up ----------------------------------------------------------------------------------------------------

    def clean_up(self) -> None:
        """Retire the logs of former holders, and delete outdated entries."""
        for stream, holding in self.holdings.items():
            replica = holding.replica
            if holding.keepers[:1] != [self._me] or replica.writer.open_transaction is not None:
                continue
            for origin, seq in [*self.directory.ended.get(stream, {}).items()]:
                log = replica.logs.get(origin)
                if 0 < seq <= replica.state.pruned_end(origin):
                    self.directory.set_ended(Slot(stream, origin), None)
                elif log is not None and 0 < seq <= log.head.seq and log is not replica.state.own:
                    with suppress(MeshError, LogClosed), replica.writer.resumed():  # the next round tries again
                        replica.doc.retire(log.actor)
                        replica.writer.seal()
                        self.directory.set_ended(log.slot, None)
        if (self.directory.holders or self.directory.readers or self.directory.outstanding) and self._quorum.leads(
            DIRECTORY
        ):
            self._tidy()

    def _tidy(self) -> None:
        """Delete the directory's entries for dropped spaces, and for members that no longer count."""
        directory = self.directory
        is_dropped = self._copies.is_dropped
        is_present = self._services.network.table.is_present

        def is_former(node: NodeId) -> bool:
            return not is_present(node) and not self._quorum.counts(node)

        for stream, entries in [*directory.holders.items()]:
            # Unless a complete copy is online, a former holder may have the only one.
            is_kept = any(entry.is_complete and is_present(node) for node, entry in entries.items())
            for node in list(entries):
                if is_dropped(stream) or (is_kept and is_former(node)):
                    directory.set_holder(node, stream, None)
        for stream, logs in [*directory.ended.items()]:
            if is_dropped(stream):
                for origin in list(logs):
                    directory.set_ended(Slot(stream, origin), None)
        for pattern, readers in [*directory.readers.items()]:
            for node in list(filter(is_former, readers)):
                directory.set_reader(node, pattern, False)
        # A subscriber that was online at two clean-ups in a row has read the note of its unacknowledged messages.
        notes = [(origin, NodeId.parse(node)) for node, logs in directory.outstanding.items() for origin in logs]
        earlier = self._notes
        self._notes = {(origin, node) for origin, node in notes if is_present(node) or is_former(node)}
        for origin, node in sorted(earlier & self._notes):
            directory.set_outstanding(origin, node, None)

    # -- waiting -----------------------------------------------------------------------------------------------------

    async def ready(self, replica: Replica, deadline_ns: int) -> None:
        """Wait until the space is fetched, as ``Space.ready`` describes. Raises ``SpaceNotReady``."""
        network = self._services.network
        repairs = self._copies.repairs

        def is_half_joined() -> bool:
            return self._is_interrupted(replica.name) and not was_ready(self._services.storage, replica.name)

        def is_fetched() -> bool:
            replica.writer.check_open()
            if network.joining.awaits("required member"):
                return False
            if not network.joining.may_be_alone and self.misses_insiders(replica.name):
                return False
            if self._announcers(replica.name) or is_half_joined() or repairs.suppliers(replica):
                return False
            if (holding := self.holdings.get(replica.name)) is not None:
                return holding.is_ready
            return not self.awaits_directory() and not network.lacks(replica.name)

        # A member that has not answered may lack the same records, so its silence is not an error.
        if await self.until(lambda: is_fetched() and not repairs.awaits_answer(replica), deadline_ns) or is_fetched():
            return
        holding = self.holdings.get(replica.name)
        works_offline = holding is None and self._services.has_disk and network.joining.may_be_alone
        announcers = self._announcers(replica.name) or repairs.suppliers(replica)
        is_awaited = announcers or is_half_joined()
        if works_offline and network.joining.state == "unreached" and not is_awaited:
            return
        missing = announcers if holding is None else holding.awaited() or announcers
        raise self.explained(SpaceNotReady(replica.title, missing, network.table.name_of), replica.name)

    def awaits_directory(self) -> bool:
        """Whether ``ready`` still waits for the mesh. A disk that has been ready does not wait for a silent one."""
        services = self._services
        joining = services.network.joining
        if not joining.awaits("directory"):
            return False
        may_work_offline = services.has_disk and joining.may_be_alone and joining.is_mesh_silent()
        return not (may_work_offline and self._was_ready_at_start)

    def explained(self, error: SpaceNotReady, stream: str) -> SpaceNotReady:
        """Return ``error``, which now names the progress of a running fetch, offline writers, or an unreached mesh."""
        network = self._services.network
        fetch = self._copies.fetches.running(stream)
        senders = [node for node in error.missing if network.table.is_present(node)]
        remedy = "Wait again, or give a longer timeout"
        if fetch is not None:
            source = network.table.name_of(fetch.peer)
            progress = f"{fetch.done_bytes:,} of {fetch.total_bytes:,} bytes have arrived from {source}"
        elif self._copies.needs_writer(stream) and (writers := self.offline_sources.writers_of(error.space)):
            progress = (
                f"a read-only member has compacted them, so a writer must send them. These are offline: {writers}"
            )
            remedy = "Start one that has the values while this node runs"
        elif senders and len(senders) == len(error.missing) and network.lacks(stream):
            progress = f"it is being fetched from {', '.join(map(network.table.name_of, senders))}"
        else:
            return network.joining.explained(error)
        error.args = (f"space {error.space!r} is not ready, and may lack values: {progress}. {remedy}",)
        return error

    def awaits_repair(self, replica: Replica) -> bool:
        """Whether ``ready`` would wait for records that were lost to disk corruption."""
        repairs = self._copies.repairs
        return bool(repairs.suppliers(replica)) or repairs.awaits_answer(replica)

    def has_only_part(self, stream: str) -> bool:
        """Whether a part of the first fetch has arrived, and ``ready`` would wait for the rest."""
        is_unfinished = self._services.network.is_unfinished(stream)
        return is_unfinished and (self._is_interrupted(stream) or bool(self._announcers(stream)))

    def _is_interrupted(self, stream: str) -> bool:
        """Whether an earlier run has fetched only a part, and no member is reachable to announce the rest.

        The blocks of an unfinished join show that more exists, even if the reachable members lack it too.
        """
        network = self._services.network
        if not network.is_unfinished(stream):
            return False
        replica = self._replicas.get(stream)
        has_blocks = replica is not None and bool(replica.state.base.blocks.kept)
        return network.joining.misses_mesh() or (has_blocks and not self._quorum.knows_retired_disk())

    def _announcers(self, stream: str) -> list[NodeId]:
        """Return the members that have announced data for which the first fetch of ``stream`` still waits."""
        if (holding := self.holdings.get(stream)) is not None:
            return holding.announcers()
        network = self._services.network
        may_deliver = self._quorum.may_deliver
        announcers = network.announcers(stream, may_deliver)
        if announcers or network.has_fetched(stream):
            return announcers
        # The space may be partial, or have been dropped and begun again.
        return network.announcers(DIRECTORY, may_deliver) or network.announcers(DECISIONS, may_deliver)

    def misses_insiders(self, stream: str) -> bool:
        """Whether this node has no disk, and cannot reach the stored copies of the private ``stream``.

        That is the case if some member with access has a disk, but all present members with access are guests.
        """
        insiders = self.audience.fixed(stream)
        if insiders is None or self._services.has_disk:
            return False
        table = self._services.network.table
        others = [member for node in insiders - {self._me} if (member := table.get(node)) is not None]
        if any(member.state.is_present and not member.record.is_guest for member in others):
            return False
        return any(member.record.durable for member in others)

    def may_turn_partial(self, stream: str) -> bool:
        """Whether this node takes ``stream`` for an ordinary space, and is about to learn if that is true."""
        network = self._services.network
        if stream in self.holdings or not may_be_partial(stream):
            return False
        return network.joining.awaits("directory") if network.table.others else network.joining.awaits("writes")

    def written(self) -> list[Replica]:
        """Return the program's spaces to which this node has written, except those known to be limited."""
        ordinary = (replica for stream, replica in self._replicas.items() if stream not in self.holdings)
        return [replica for replica in ordinary if may_be_partial(replica.name) and replica.writer.has_written]

    def only_here(self) -> list[Replica]:
        """Return the ``written`` spaces if this node has no disk, and otherwise none."""
        me = self._services.network.table.get(self._me)
        return [] if me is None or me.record.durable else self.written()

    async def release(self, holding: Holding, deadline_ns: int) -> None:
        """Stop using a space, and wait until it is handed over or this node is its keeper. Raises ``NotHandedOver``."""
        holding.is_open = False
        holding.stays_until = 0
        holding.is_given_up = True
        holding.replica.writer.is_suspended = not holding.is_used
        holding.wake()
        await holding.replica.writer.flush()  # after the flags are set, as the program may reopen the space meanwhile
        has_written = holding.replica.writer.has_written

        def is_done() -> bool:
            if has_written and self._copies.is_dropped(holding.stream):
                raise SpaceDropped(holding.replica.title)
            if self.holdings.get(holding.stream) is not holding:
                return True
            holding.replica.writer.check_open()
            return holding.is_used or (holding.is_keeper and holding.is_placed)

        if not await self.until(is_done, deadline_ns):
            raise self._not_handed_over(holding)

    def _not_handed_over(self, holding: Holding) -> NotHandedOver:
        name_of = self._services.network.table.name_of
        return NotHandedOver(holding.replica.title, holding.unconfirmed(), name_of, has_disk=holding.has_disk)

    def begin_hand_over(self) -> None:
        """The node stops: refuse further writes, and send all that it holds to the keepers that stay."""
        self._is_stopping = True
        for holding in self.holdings.values():
            holding.stop()
            holding.place()
            holding.wake()

    def count_unconfirmed(self) -> int:
        """Return the number of spaces whose hand-over the keepers have not confirmed yet."""
        if not self._services.network.table.others:
            return 0
        holdings = [holding for holding in self.holdings.values() if not holding.is_excluded]
        return sum(not holding.is_placed or bool(holding.unconfirmed()) for holding in holdings)

    async def wait_for_last_writes(self) -> None:
        """If all keepers stop, let the holders without a disk give their writes to those with one."""
        holdings = self.holdings.values()
        deadline_ns = self._env.mono() + LAST_WRITES_NS
        await self.until(lambda: not any(holding.awaits_last_writes for holding in holdings), deadline_ns)

    def left_behind(self, *, joins: bool) -> list[NotHandedOver]:
        """Return an error for each space that the remaining keepers do not have completely.

        ``joins``: this node was given addresses, so it is not the last member just because it knows no other.
        """
        table = self._services.network.table
        holdings = self.holdings.values()
        others = map(table.get, self._quorum.counted())
        stays = any(member is None or member.record.status != "stopping" for member in others)
        is_last = not stays and not (joins and len(table) == 1)
        is_all_in_memory = is_last and not joins and not any(member.record.durable for member in table)

        def has_failed(holding: Holding) -> bool:
            if holding.is_excluded:
                return False
            if holding.unconfirmed():
                return True
            if holding.has_disk:
                return not is_last and not holding.keepers and bool(holding.replica.doc.clock)
            return holding.is_in_memory_only and not holding.confirmed() and not is_all_in_memory

        return [self._not_handed_over(holding) for holding in holdings if has_failed(holding)]

    async def until(self, is_done: Callable[[], bool], deadline_ns: int) -> bool:
        """Wait until ``is_done`` returns true. Returns ``False`` if the deadline comes first."""

        async def next_check() -> bool:
            now = self._env.mono()
            if now >= deadline_ns:
                return False
            self._stepped.clear()
            await wait_for_event(self._stepped, min(POLL_NS, deadline_ns - now) / SECOND)
            return True

        return await wait_until(is_done, next_check)

    def close(self) -> None:
        self._is_stopping = True
        for holding in self.holdings.values():
            holding.close()
        self._stepped.set()
