"""A member's part in consensus: every member can call the voters, and some hold a replica.

program ──▶ forwarder ──▶ replica of the leader ──▶ replicas of the other voters
                │                   │
            directory              disk
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from typing import Any

from msgspec import DecodeError, msgpack, structs

from gossamer.mesh.base.errors import Closed, MeshError
from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.restore_extension import RestoreExtension, Wait
from gossamer.mesh.extensions.consensus.base.names import NOTES, REQUESTS
from gossamer.mesh.extensions.consensus.base.rights import VOTE, WRITE_KEYS
from gossamer.mesh.extensions.consensus.group import wire
from gossamer.mesh.extensions.consensus.group.directory import Directory
from gossamer.mesh.extensions.consensus.group.disk import DISK_FAILS, LOST, REJOINS, Disk, Head
from gossamer.mesh.extensions.consensus.group.events import VoterFailed, VotersChanged, VotersConflict
from gossamer.mesh.extensions.consensus.group.forwarder import Forwarder
from gossamer.mesh.extensions.consensus.group.machine import StateMachine
from gossamer.mesh.extensions.consensus.group.rejoin import rejoin
from gossamer.mesh.extensions.consensus.group.replica import Replica
from gossamer.mesh.extensions.consensus.group.sessions import ReplicatedState
from gossamer.mesh.extensions.consensus.group.voters import Voters
from gossamer.mesh.extensions.consensus.group.wire import Charter, Note, Report, Roster, node_of
from gossamer.mesh.extensions.consensus.raft.interface import Stored
from gossamer.mesh.extensions.consensus.raft.wire import Config, Snapshot
from gossamer.mesh.protocol.facts import PeerMisbehaved
from gossamer.transport.identity import NodeId
from gossamer.transport.upkeep import Upkeep

TRANSFER_S = 2.0  # a node that stops waits at most this long for another leader
QUIET_S = 0.1  # before that, it waits for such a pause between writes
LINGER_S = 0.5  # the longest wait for that pause
PEEK_S = 1.0  # for the answer of one voter, beyond the wait that was asked for
INDEX_BITS = 40  # width of an index in the log, where it shares a number with the term
AGAIN_S = 0.05

_encode = msgpack.Encoder().encode
_decode_note = msgpack.Decoder(Note).decode
_decode_request = msgpack.Decoder(wire.Request).decode


class Group:
    """A running member's access to the Raft group. ``what`` names a call in errors, such as "a write"."""

    def __init__(
        self,
        context: Context,
        new_machine: Callable[[], StateMachine],
        *,
        is_in_use: Callable[[], bool],
        before_bootstrap: Callable[[float], Awaitable[None]],
    ) -> None:
        self._context = context
        self._new_machine = new_machine
        self._is_in_use = is_in_use  # false once the mesh has chosen etcd
        self.directory = Directory(context)
        self._disk = Disk(context)
        self.forwarder = Forwarder(context, self.directory, self._send)
        self.voters = Voters(context, self.directory, self._ask, self._on_directory, before_bootstrap)
        self.replica: Replica | None = None
        self.leader_changes = 0
        self._announced: object = None
        self._is_closed = False
        if (found := self._disk.load()) is not None:
            replica = self._open(*found)
            self.directory.try_publish(replica.head.charter, self._first_roster(found[1].snapshot))
            replica.start()
        elif self._disk.table.is_damaged:
            context.emit(VoterFailed(LOST, f"run `gossamer voters replace {context.node.name} {context.node.name}`"))
        self._end_members = context.on_members(self._on_members)
        context.spawn(self._watch(), "voters")
        self._on_directory()
        if context.disk.is_copy:
            if restored := self._restored:
                self._take_over(restored, self.directory.next_charter(context.rng("voters").randbytes(4).hex()))
        elif self._is_rejoining:
            RestoreExtension.of(context.node).waits.append(self._describe_wait)
            context.spawn(self._rejoin(), "restored voter")

    @property
    def is_bootstrapped(self) -> bool:
        """Whether this member knows of voters."""
        return bool(self.directory.groups)

    async def propose(self, command: bytes, *, what: str, timeout: float) -> bytes:
        """Apply ``command`` once, and return its result. Raises ``NoQuorum`` or ``OutcomeUnknown``."""
        self._check(what)
        self._context.rights.require(WRITE_KEYS)
        return await self.forwarder.call("write", command, what, timeout)

    async def read(self, query: bytes, *, what: str, timeout: float) -> bytes:
        """Answer ``query`` from a state that has all earlier writes. Raises ``NoQuorum``."""
        self._check(what)
        return await self.forwarder.call("read", query, what, timeout)

    async def peek(self, query: bytes, *, what: str, timeout: float, wait: float = 0.0) -> bytes | None:
        """Answer ``query`` from the state of any voter, which may be old. None: it had no answer for ``wait`` seconds.

        Raises ``NoQuorum`` if no voter could serve it for ``timeout`` seconds. To wait, a voter needs a leader.
        """
        clock = self._context.clock
        directory = self.directory
        called = clock()
        began: float | None = None  # since when no voter serves it
        while True:
            self._check(what)
            nodes = [node_of(each) for each in directory.roster(directory.group).voters]
            self._context.rng("voters").shuffle(nodes)
            for node in sorted(nodes, key=lambda each: each != self._context.id):
                left = timeout if began is None else began + timeout - clock()
                if left > 0:
                    # After a failure the wait is short, so that a silent voter cannot hold us beyond the timeout.
                    wait_s = wait if began is None else min(wait, left / 2)
                    request = wire.Peek(directory.group, query, wait_s)
                    limit = wait_s + min(PEEK_S, left / 2)
                    with Upkeep() if wait and began is None else nullcontext():
                        answer = await self._ask(node, request, tuple[bool, bytes | None], limit)
                    if answer is not None and answer[0]:
                        return answer[1]
                    began = began or (clock() if wait else called)
            began = began or clock()
            if clock() + AGAIN_S >= began + timeout or (
                not directory.group and self.forwarder.is_wait_futile(clock() - began)
            ):
                raise self.forwarder.no_quorum(what, began)
            self.forwarder.search()
            await asyncio.sleep(AGAIN_S)

    def _check(self, what: str) -> None:
        if self._is_closed:
            raise Closed(what)
        if denial := self.forwarder.denial():
            raise denial

    async def hand_over(self) -> None:
        """If this node leads, let another voter take over. Members that stop at the same time release their locks
        first, since there may be no majority afterwards."""
        until = self._context.clock() + LINGER_S
        index = None
        while (replica := self.replica) and replica.has_leader and self._context.clock() < until:
            if index == (index := replica.raft.log.last_index):
                break
            await asyncio.sleep(QUIET_S)
        if (replica := self.replica) is not None and replica.transfer():
            # Stay until the successor leads, since it may need our vote.
            await wait_until(lambda: not replica.transfer() and replica.has_leader, AGAIN_S / 5, TRANSFER_S)

    def close(self) -> None:
        self._is_closed = True
        self._end_members()
        if self.replica is not None:
            self.replica.close()
        self.forwarder.close()

    # -- messages

    def _send(self, to: NodeId, note: Note) -> bool:
        if to != self._context.id:
            return self._context.send(to, NOTES, _encode(note))
        self._handle(to, note)
        return True

    def on_note(self, sender: NodeId, raw: bytes) -> None:
        """Handle a one-way message from another member."""
        try:
            note = _decode_note(raw)
        except DecodeError as wrong:
            self._context.emit(PeerMisbehaved(sender, f"a message to voters must be well formed ({wrong})"))
        else:
            is_call = isinstance(note, wire.Batch)
            guard = self._context.rights.guard
            is_read = isinstance(note, wire.Probe) or (isinstance(note, wire.Batch) and note.kind == "read")
            if guard is None or is_read or not guard.denial(sender, WRITE_KEYS if is_call else VOTE):
                self._handle(sender, note)

    def _handle(self, sender: NodeId, note: Note) -> None:
        match note:
            case wire.Consensus():
                self._on_consensus(sender, note)
            case wire.Batch():
                # The sender may not know of a move to etcd yet.
                replica = self._replica_of(note.group) if self._is_in_use() else None
                if replica is None or not replica.serve(sender, note):
                    self._send(sender, wire.Refused(note.attempt, "unavailable"))
            case wire.Results():
                self.forwarder.on_results(note)
            case wire.Opened():
                self.forwarder.on_opened(note)
            case wire.Refused():
                self.forwarder.on_refused(note)
            case wire.Probe():
                self._send(sender, self._report(note.group))
            case Report():
                self.forwarder.on_report(sender, note)

    def _on_consensus(self, sender: NodeId, note: wire.Consensus) -> None:
        if note.sender[: len(sender)] != sender:
            return
        if (replica := self._replica_of(note.group)) is not None and note.receiver == replica.head.voter:
            replica.receive(note)
        elif note.receiver == self._disk.offered and note.group == self.directory.group:
            self._on_directory()  # an initial voter begins with the first snapshot
            if self._disk.offered is not None:
                charter = next(each for each in self.directory.charters.values() if each.group == note.group)
                self._create(note.receiver, charter, Snapshot())

    def _replica_of(self, group: str) -> Replica | None:
        return self.replica if self.replica is not None and self.replica.group == group else None

    def _report(self, group: str) -> Report:
        if (replica := self.replica) is not None and self.directory.is_recovery_of(group, replica.head.charter):
            return Report(group, problem=replica.problem or "has begun a recovery", successor=replica.group)
        if replica is not None and replica.group == group:
            return replica.report()
        if not self._is_rejoining or group != self.directory.group:
            return Report(group)
        # The group is younger than the backup. If all its logs are lost, the newest one of the former group has to do.
        term, index = restored.report().last if (restored := self._restored) else (0, 0)
        return Report(group, problem=REJOINS, last=(0, term << INDEX_BITS | index))

    async def _ask[T](self, node: NodeId, request: wire.Request, kind: type[T], timeout: float) -> T | None:
        """The answer of a member, or None if there is none in time."""
        if self._is_closed:
            raise Closed("a request to the voters")
        with suppress(MeshError, TimeoutError, DecodeError):
            if node == self._context.id:
                async with asyncio.timeout(timeout):
                    return msgpack.decode(_encode(await self._answer(request)), type=kind)
            if self._context.is_present(node):
                raw = await self._context.request(node, REQUESTS, _encode(request), timeout=timeout)
                return msgpack.decode(raw, type=kind)
        return None

    async def on_request(self, sender: NodeId, raw: bytes) -> bytes:
        """Answer a request of another member."""
        if not isinstance(request := _decode_request(raw), wire.Inspect | wire.Peek):
            self._context.rights.require(VOTE, sender)
        with Upkeep(handler=asyncio.current_task()) if isinstance(request, wire.Peek) else nullcontext():
            return _encode(await self._answer(request))

    async def _answer(self, request: wire.Request) -> Any:
        replica = self._replica_of(request.group)
        match request:
            case wire.Inspect():
                return self._report(request.group)
            case wire.Peek():
                if replica is None or request.group != self.directory.group:
                    return False, None
                return await replica.peek(request.query, request.wait_s)
            case wire.Enlist():
                if replica is not None and replica.head.voter == request.discard and not replica.head.problem:
                    replica.fail("is being replaced")
                if replica is not None and not replica.head.problem:
                    return replica.head.voter
                # A member that knows better than the caller does not give up its log.
                is_free = request.force or [*self.directory.groups] == ([request.group] if request.group else [])
                return await self._disk.offer() if is_free else None
            case wire.Change() if replica is not None:
                replica.change(request)
            case wire.TakeOver():
                if self._disk.table.fault:
                    return structs.replace(self._report(request.group), problem=DISK_FAILS)
                replica = replica or self._restored
                if replica is not None and request.group == self.directory.group:
                    self._take_over(replica, request.charter)
                elif (own := self.replica) is not None and own.is_open:  # writing the charter to disk may have failed
                    self.directory.try_publish(own.head.charter, self._first_roster(own.raft.log.snapshot))
                return self._report(request.group)
        return None

    # -- after a restore

    @property
    def _is_rejoining(self) -> bool:
        return self._context.disk.restore is not None and not self._context.disk.restore.has_rejoined_voters

    @property
    def _restored(self) -> Replica | None:
        """The replica, if its log is from a backup."""
        return self.replica if self.replica is not None and self.replica.head.problem == REJOINS else None

    async def _rejoin(self) -> None:
        context = self._context
        await rejoin(context, self.directory, self.voters, self.replica.group if self.replica else "")
        if self._is_closed or context.disk.restore is None:
            return
        if self.directory.group and (restored := self._restored):
            self._erase(restored)
        context.disk.restore.has_rejoined_voters = True
        context.disk.save_restore()

    def _describe_wait(self) -> Wait | None:
        if self._restored is None:
            return None
        return (
            "it does not vote until the other voters have a leader, or all of them answer",
            "start or restore them. If some are lost for good: gossamer voters recover",
        )

    # -- the replica

    def _open(self, head: Head, stored: Stored) -> Replica:
        self.replica = Replica(
            self._context,
            self.directory,
            self._disk,
            ReplicatedState(self._new_machine()),
            head=head,
            stored=stored,
            send=self._send,
            on_leader=self._on_leader,
        )
        return self.replica

    def _on_leader(self, term: int, leader: NodeId) -> None:
        self.leader_changes += 1
        if self._replica_of(self.directory.group) is not None:
            self.forwarder.on_leader(term, leader)

    def _first_roster(self, snapshot: Snapshot) -> Roster:
        config = snapshot.config
        names = {each: self.directory.name(each) for each in config.servers}
        return Roster(snapshot.index, config.voters, config.learners, names)

    def _create(self, voter: bytes, charter: Charter, snapshot: Snapshot) -> None:
        """Replace the log of this node with a new one. It takes part when it is on disk."""
        if self.replica is not None:
            self.replica.close()
        head = Head(voter, charter)

        def start() -> None:
            if self.replica is replica and not self._is_closed:
                self.directory.try_publish(charter, self._first_roster(snapshot))
                self._on_directory()
                replica.start()

        self._disk.create(head, snapshot, start)
        replica = self._open(head, Stored(snapshot=snapshot))

    def _take_over(self, replica: Replica, charter: Charter) -> None:
        """Continue alone, as a new group. The whole log counts, since its end may be committed without our knowing."""
        log = replica.raft.log
        state = ReplicatedState(self._new_machine())
        state.restore(log.snapshot.data)
        for entry in log.between(log.snapshot.index, log.last_index):
            if entry.data:
                state.apply(entry.index, entry.data)
        state.advance(charter.generation)
        voter = self._disk.new_id()
        snapshot = Snapshot(1, 1, Config((voter,)), state.snapshot(with_sessions=False))
        self._create(voter, charter, snapshot)

    async def _watch(self) -> None:
        while True:
            try:
                changes = self.directory.space.watch()
            except Closed:  # the group was first used by the node's stop
                return
            self._on_directory()
            async for _ in changes:
                changes.take_all()
                self._on_directory()
            if self._is_closed or not self.directory.reopen():
                return

    def _on_directory(self) -> None:
        if self._is_closed:
            return
        directory = self.directory
        directory.read()
        self.forwarder.on_directory()
        for charter in directory.charters.values():
            if (
                (voter := self._disk.offered) is not None
                and voter in charter.founders
                and charter.group in directory.groups
            ):
                empty = ReplicatedState(self._new_machine()).snapshot()
                self._create(voter, charter, Snapshot(1, 1, Config(charter.founders), empty))
        # A restored log may be needed for a recovery, even if it was replaced after the backup.
        if (replica := self.replica) is not None and not self._restored:
            roster = directory.roster(replica.group)
            # A roster is committed. An older one may be from before this voter was added.
            if 0 < replica.listed_at < roster.index and replica.head.voter not in roster.names:
                self._erase(replica)
        self._announce()

    def _erase(self, replica: Replica) -> None:
        replica.close()
        self.replica = None
        self._disk.erase()

    def _announce(self) -> None:
        directory = self.directory
        roster = directory.roster(directory.group)
        event: VotersChanged | VotersConflict | None = None
        if directory.group:
            event = VotersChanged(directory.names(roster.voters), directory.names(roster.learners))
        elif directory.groups:
            event = VotersConflict(", ".join(directory.groups))
        if event is not None and event != self._announced:
            self._announced = event
            self._context.emit(event)

    def _on_members(self) -> None:
        self.forwarder.on_members()
        if self.replica is not None:
            self.replica.on_members()
