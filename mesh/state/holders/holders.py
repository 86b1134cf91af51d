"""All partial spaces of one node: passes events and messages to them, and lets callers wait for them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice
from operator import itemgetter
from typing import Any, Protocol

from crdt import LogClosed
from mesh.base.dispatch import Handled
from mesh.base.errors import MeshError, NotHandedOver, SpaceDropped, SpaceNotReady
from mesh.base.messages import Compare, Have, Holds
from mesh.protocol.effects import Event, Gap, Held, Implied, Slot
from mesh.protocol.generations import read_stream
from mesh.protocol.reasons import DropReason
from mesh.state.base.services import Services
from mesh.state.holders.audience import Audience
from mesh.state.holders.directory import SPACE as DIRECTORY
from mesh.state.holders.directory import Directory, may_be_partial
from mesh.state.holders.exchange import Exchange
from mesh.state.holders.holding import GATHER_NS, Holding
from mesh.state.members.decisions import SPACE as DECISIONS
from mesh.state.members.quorum import Quorum
from mesh.state.replica.replica import Replica
from mesh.transport.base import MILLISECOND, SECOND, StorageFault
from mesh.transport.identity import NodeId, Origin

STAY_NS = 10 * SECOND  # a copy stays after a start, an invitation or a command: it may be needed in a moment
LAST_WRITES_NS = 5 * SECOND  # holders that stop together wait this long for each other
LOOK_NS = 50 * MILLISECOND  # how often a caller that waits looks again, besides after each step
EARLY_MAX = 1024  # invitations that wait for the directory; beyond that the oldest is dropped, and comes again
LINKS_MAX = 64  # to other holders that stay open while idle; further ones are opened when they are needed


class Copies(Protocol):
    """The replicas of a node."""

    def create(self, stream: str, /) -> Replica | None: ...
    def delete(self, stream: str, /) -> None: ...
    def is_open(self, name: str, /) -> bool: ...
    def is_dropped(self, stream: str, /) -> bool: ...
    def peer_holds(self, peer: NodeId, entries: Iterable[Have], /) -> None: ...
    def holders_changed(self, holding: Holding, /) -> None: ...


class Holders:
    """Law: each replica of a limited stream has a ``Holding``."""

    def __init__(
        self, services: Services, replicas: Mapping[str, Replica], copies: Copies, directory: Directory, quorum: Quorum
    ) -> None:
        self._services, self._replicas, self._copies, self._quorum = services, replicas, copies, quorum
        self._env, self._me = services.env, services.identity.id
        self.directory, self.audience = directory, Audience()
        self.holdings: dict[str, Holding] = {}
        self._waiting: dict[asyncio.Event, None] = {}
        self._early: dict[tuple[str, NodeId], Compare] = {}
        self._notes: set[tuple[Origin, NodeId]] = set()
        self._is_stopping = False
        self.handles: Handled = {Compare: self._on_compare, Holds: self._on_holds}
        directory.on_holders.add(self._on_directory)

    # -- which spaces ------------------------------------------------------------------------------------------------

    def add(self, replica: Replica) -> None:
        """``replica`` is new here, or its stream may have become limited."""
        stream = replica.name
        if stream in self.holdings or not self.audience.is_limited(stream):
            return
        self._services.network.withhold(stream)
        exchange = Exchange(replica, self._copies.peer_holds)
        holding = Holding(replica, exchange, self.directory, self.audience, self._quorum, self._on_step)
        holding.is_open, holding.stays_until = self._copies.is_open(replica.title), self._env.mono() + STAY_NS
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
        """The replica was deleted or dropped."""
        if (holding := self.holdings.pop(stream, None)) is not None:
            holding.close()
            self.directory.set_holder(self._me, stream, None)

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
        """``Audience.members`` or ``may_keep`` may give other answers."""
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
            name, listed = read_stream(stream)[0], self.directory.holders.get(stream, ())
            if self._services.rights is not None and not any(self.audience.may_keep(each, name) for each in listed):
                return  # a reader must not make the members delete their copies
            self.audience.partial.add(stream)
            self._services.network.withhold(stream)
        if (replica := self._replicas.get(stream)) is not None:
            self.add(replica)
            self.holdings[stream].wake()
        else:
            self._services.later(lambda: self._restore(stream))
        for key in [key for key in self._early if key[0] == stream]:
            self._services.later(partial(self._on_compare, key[1], self._early.pop(key)))

    def _restore(self, stream: str) -> None:
        """If this node is listed, others wait for it. Its disk has nothing of the space yet, or was lost."""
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
        for each in self._waiting:
            each.set()

    # -- events and messages -----------------------------------------------------------------------------------------

    def on_event(self, stream: str, event: Event) -> None:
        """What the overlay would get, if this were an ordinary space."""
        holding = self.holdings.get(stream)
        if holding is not None and isinstance(event, Held):
            holding.on_held(event)
        elif holding is not None and isinstance(event, Gap | Implied):
            holding.exchange.compare([event.peer])
            holding.wake(GATHER_NS)

    def _on_compare(self, peer: NodeId, question: Compare) -> None:
        stream = question.stream
        if not (self.audience.allows(peer, stream) and self.audience.allows(self._me, stream)):
            return
        is_invited = question.replicas and stream not in self.holdings and self.audience.is_limited(stream)
        if is_invited and self._services.journal.fault is None and (replica := self._create(stream)) is not None:
            self.limit(replica, question.replicas)
        if (holding := self.holdings.get(stream)) is not None:
            holding.on_compare(peer, question)
        elif question.replicas and may_be_partial(stream) and not self.audience.is_limited(stream):
            self._early[stream, peer] = question
            if len(self._early) > EARLY_MAX:
                del self._early[next(iter(self._early))]

    def _on_holds(self, peer: NodeId, answer: Holds) -> None:
        if (holding := self.holdings.get(answer.stream)) is not None:
            holding.on_answer(peer, answer)

    def members_changed(self) -> None:
        for holding in self.holdings.values():
            holding.is_placed = False
            holding.wake(GATHER_NS)

    def is_placed(self, stream: str) -> bool:
        """False while it is open which members hold ``stream``."""
        return (holding := self.holdings.get(stream)) is None or holding.is_placed

    def disks(self, stream: str) -> list[NodeId]:
        """See ``Holding.disks``. An ordinary space has none."""
        return [] if (holding := self.holdings.get(stream)) is None else holding.disks()

    def lost(self, peer: NodeId) -> None:
        """A link ended, and with it the frames that were on their way."""
        for holding in self.holdings.values():
            if peer in holding.exchange.partners:
                holding.exchange.compare([peer])
                holding.wake(GATHER_NS)

    def partners(self) -> Iterable[NodeId]:
        """The members to which links should stay open."""
        nodes = dict.fromkeys(node for each in self.holdings.values() for node in each.exchange.partners)
        return [*islice(nodes, LINKS_MAX)]

    def describe(self) -> list[dict[str, Any]]:
        """The partial spaces by name, each with the holders that are online or may return, keepers first."""
        table, rows = self._services.network.table, []
        for stream, entries in sorted(self.directory.holders.items()):
            holders = []
            for node, entry in entries.items():
                member = table.get(node)
                if self._quorum.why_gone(node) or (member is None and not self._quorum.counts(node)):
                    continue
                name, state = (node.short, "down") if member is None else (member.record.name, member.state.word)
                role = "keeper" if entry.is_keeper else "user"
                row = {"id": str(node), "name": name, "role": role, "state": state, "ready": entry.is_complete}
                holders.append(row)
            if holders and not self._copies.is_dropped(stream):
                replicas = max(each.replicas for each in entries.values())
                holders.sort(key=itemgetter("role", "name"))
                rows.append({"name": read_stream(stream)[0], "replicas": replicas, "holders": holders})
        return rows

    # -- clean-up ----------------------------------------------------------------------------------------------------

    def census(self, stream: str) -> tuple[bool, list[NodeId]] | None:
        """Whether this node leads the garbage collection of a partial space, and who has to answer."""
        holding = self.holdings.get(stream)
        return None if holding is None else (holding.keepers[:1] == [self._me], holding.listed())

    def tend(self) -> None:
        """Retire the logs of former holders, or garbage collection would wait for them. Delete outdated entries."""
        for stream, holding in self.holdings.items():
            replica = holding.replica
            if holding.keepers[:1] != [self._me] or replica.writer.open_transaction is not None:
                continue
            for origin, seq in [*self.directory.ended.get(stream, {}).items()]:
                log = replica.logs.get(origin)
                if 0 < seq <= replica.state.pruned_end(origin):
                    self.directory.set_ended(Slot(stream, origin), None)
                elif log is not None and 0 < seq <= log.head.seq and log is not replica.state.own:
                    with suppress(MeshError, LogClosed), replica.writer.resumed():  # else next time
                        replica.doc.retire(log.actor)
                        replica.writer.seal()
                        self.directory.set_ended(log.slot, None)
        if (self.directory.holders or self.directory.readers or self.directory.owed) and self._quorum.leads(DIRECTORY):
            self._tidy()

    def _tidy(self) -> None:
        directory, is_dropped = self.directory, self._copies.is_dropped
        is_present = self._services.network.table.is_present

        def gone(nodes: Iterable[NodeId]) -> list[NodeId]:
            return [node for node in nodes if not is_present(node) and not self._quorum.counts(node)]

        for stream, entries in [*directory.holders.items()]:
            is_kept = any(each.is_complete and is_present(node) for node, each in entries.items())
            for node in [*entries] if is_dropped(stream) else gone(entries) if is_kept else ():
                directory.set_holder(node, stream, None)
        for slot in [Slot(stream, it) for stream, logs in directory.ended.items() if is_dropped(stream) for it in logs]:
            directory.set_ended(slot, None)
        for pattern, readers in [*directory.readers.items()]:
            for node in gone(readers):
                directory.set_reader(node, pattern, False)
        # A subscriber that was online at the last clean-up, too, has read its note.
        notes = [(origin, NodeId.parse(node)) for node, logs in directory.owed.items() for origin in logs]
        read, self._notes = self._notes, {each for each in notes if is_present(each[1]) or gone([each[1]])}
        for origin, node in sorted(read & self._notes):
            directory.set_owed(origin, node, None)

    # -- waiting -----------------------------------------------------------------------------------------------------

    async def ready(self, replica: Replica, deadline_ns: int) -> None:
        """See ``Space.ready``."""
        network = self._services.network

        def is_cut_short() -> bool:
            """An earlier run has fetched a part, and no member is there to announce the rest again."""
            return network.is_unfinished(replica.name) and network.joining.misses_mesh()

        def is_ready() -> bool:
            replica.writer.check_open()
            if network.joining.awaits("required member") or (
                not network.joining.may_be_alone and self.misses_insiders(replica.name)
            ):
                return False
            if self._announcers(replica.name) or is_cut_short():
                return False
            if (holding := self.holdings.get(replica.name)) is not None:
                return holding.is_ready
            return not network.joining.awaits("directory") and not network.lacks(replica.name)

        if not await self.until(is_ready, deadline_ns):
            holding = self.holdings.get(replica.name)
            works_offline = holding is None and self._services.has_disk and network.joining.may_be_alone
            announcers = self._announcers(replica.name)
            if works_offline and network.joining.state == "unreached" and not announcers and not is_cut_short():
                return
            missing = announcers if holding is None else holding.awaited() or announcers
            raise network.joining.explained(SpaceNotReady(replica.title, missing, network.table.name_of))

    def _announcers(self, stream: str) -> list[NodeId]:
        """The members whose announcements the first fetch of ``stream`` still waits for."""
        if (holding := self.holdings.get(stream)) is not None:
            return holding.announcers()
        network, may_deliver = self._services.network, self._quorum.may_deliver
        announcers = network.announcers(stream, may_deliver)
        if announcers or network.has_fetched(stream):
            return announcers
        # The space may be partial, or have been dropped and begun again.
        return network.announcers(DIRECTORY, may_deliver) or network.announcers(DECISIONS, may_deliver)

    def misses_insiders(self, stream: str) -> bool:
        """Whether ``stream`` is private, this node has no disk, and only absent members that may hold it have one."""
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
        """The program's spaces to which this node has written, as far as it takes them for ordinary ones."""
        ordinary = (it for stream, it in self._replicas.items() if stream not in self.holdings)
        return [each for each in ordinary if may_be_partial(each.name) and each.writer.has_written]

    def only_here(self) -> list[Replica]:
        """The same, if it has no disk."""
        me = self._services.network.table.get(self._me)
        return [] if me is None or me.record.durable else self.written()

    async def release(self, holding: Holding, deadline_ns: int) -> None:
        """See ``Space.close``."""
        holding.is_open, holding.stays_until = False, 0
        holding.is_given_up = True
        holding.replica.writer.is_suspended = not holding.is_used
        holding.wake()
        await holding.replica.writer.flush()  # only now: the program may open the space again meanwhile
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
        """Return how many spaces those keepers have not confirmed yet."""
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
        """Return what the keepers that stay do not have.

        ``joins``: this node was given addresses, so it is not the last member just because it knows no other.
        """
        table = self._services.network.table
        holdings = self.holdings.values()
        others = map(table.get, self._quorum.counted())
        stays = any(each is None or each.record.status != "stopping" for each in others)
        is_last = not stays and not (joins and len(table) == 1)
        is_all_in_memory = is_last and not joins and not any(each.record.durable for each in table)

        def has_failed(holding: Holding) -> bool:
            if holding.is_excluded:
                return False
            if holding.unconfirmed():
                return True
            if holding.has_disk:
                return not is_last and not holding.keepers and bool(holding.replica.doc.clock)
            return holding.is_in_memory_only and not holding.confirmed() and not is_all_in_memory

        return [self._not_handed_over(each) for each in holdings if has_failed(each)]

    async def until(self, is_done: Callable[[], bool], deadline_ns: int) -> bool:
        """Wait for ``is_done``. False: the deadline came first."""
        while not is_done():
            if (now := self._env.mono()) >= deadline_ns:
                return False
            changed = asyncio.Event()
            timer = self._env.call_at(min(now + LOOK_NS, deadline_ns), changed.set)
            self._waiting[changed] = None
            try:
                await changed.wait()
            finally:
                timer.cancel()
                del self._waiting[changed]
        return True

    def close(self) -> None:
        self._is_stopping = True
        for holding in self.holdings.values():
            holding.close()
        for each in self._waiting:
            each.set()
