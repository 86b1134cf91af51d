"""Handles disk corruption on a running node: updates the stored list of lost data, and starts repairs."""

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from gossamer.crdt.engine.holes import Coverage, with_lost
from gossamer.crdt.engine.paging import blocks_in
from gossamer.mesh.protocol.facts import StateDamaged
from gossamer.mesh.state.base import records
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.disk import lost_data
from gossamer.mesh.state.disk.journal import nothing
from gossamer.mesh.state.disk.lost_data import Losses, Place
from gossamer.mesh.state.members.quorum import Quorum
from gossamer.mesh.state.replica.compaction.base import sweep_blocks
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.mesh.state.replica.repair import forced_compaction, losses
from gossamer.mesh.state.replica.repair.losses import SpaceOnDisk
from gossamer.mesh.state.replica.replica import Replica
from gossamer.transport.base import Storage, StorageFault, Thread
from gossamer.transport.identity import NodeId


class Damage:
    """Tracks ``losses`` as of the last ``review``. The constructor reads the disk, and raises ``StorageFault``."""

    def __init__(self, services: Services, replicas: Mapping[str, Replica], quorum: Quorum) -> None:
        self._services = services
        self.replicas = replicas
        self._quorum = quorum
        self.losses = lost_data.read_losses(services.storage)
        self.has_changed = asyncio.Event()  # set with each change of the list
        self._is_open = False  # all stored spaces are in use, so one that is missing has been removed

    def open(self) -> None:
        """Record and report what the start has found."""
        self._is_open = True
        settled = {place for place, loss in self.losses.items() if not (loss.is_open or loss.is_unseen)}
        if found := len(set(self._services.storage.damaged()) - settled):
            self._services.emit(StateDamaged(found))
        # The list reaches the disk before a new base can replace a damaged one, since commits keep their order.
        self._store({place: replace(loss, is_unseen=False) for place, loss in self._assess().items()})

    def close(self) -> None:
        self.review()
        self._is_open = False

    def review(self) -> None:
        """List the damage that reads have met, and end the losses that were repaired."""
        if self._is_open:
            self._store(self._assess())

    def accept(self) -> None:
        """End all present losses."""
        self._store(losses.accepted(self._assess()))

    def is_accepted(self, replica: Replica) -> bool:
        """Whether the user has accepted the present holes of ``replica``."""
        loss = self.losses.get(losses.place_of_holes(replica.state.key, replica.state.base.holes))
        return loss is not None and not loss.is_open

    def affects(self, space: str) -> bool:
        """Whether ``space`` may lack data. It writes nothing, since a stopped node or a forked child may ask."""
        return losses.may_lack(self._assess() if self._is_open else self.losses, space)

    def _assess(self) -> Losses:
        damaged = dict.fromkeys(self._services.storage.damaged())
        states = [replica.state for replica in self.replicas.values()]
        if not (damaged or self.losses or self._services.damaged_blocks or any(state.base.holes for state in states)):
            return {}
        members = {*filter(self._quorum.has_disk, self._quorum.counted()), *self._quorum.former}
        spaces = {state.key: _on_disk(state) for state in states}
        return losses.assess(self.losses, damaged, spaces, tuple(sorted(map(bytes, members))))

    def _store(self, new: Losses) -> None:
        ended = [key for (_, key), loss in new.items() if loss.keeps_blocks and not loss.is_open]
        for key in ended:
            new[records.BASE, key] = replace(new[records.BASE, key], keeps_blocks=False)
        puts, deletes = lost_data.changes(self.losses, new)
        self.losses = new
        if puts or deletes:
            self._services.journal.append(puts, deletes, saved=nothing)
            self.has_changed.set()
        for replica in self.replicas.values():
            if replica.state.key in ended:
                list_blocks = partial(_digests_on_disk, self._services.storage, replica.state.key)
                self._services.env.offload(list_blocks, partial(self._release_blocks, replica), Thread.LONG)

    # -- a lost base ---------------------------------------------------------------------------------------------------

    def lost_bases(self) -> Iterator[tuple[Replica, list[NodeId]]]:
        """Yield each space that lacks its base, with the members that may have it."""
        for replica in list(self.replicas.values()):
            loss = self.losses.get((records.BASE, replica.state.key))
            if loss is not None and loss.is_open and loss.witnesses:
                yield replica, [NodeId(member) for member in loss.witnesses]

    def on_fetched(self, replica: Replica) -> None:
        """End the loss of a base, since this node has all that those members have."""
        place = records.BASE, replica.state.key
        if place in self.losses:
            self._store({**self.losses, place: replace(self.losses[place], is_open=False)})

    def _release_blocks(self, replica: Replica, digests: list[bytes] | BaseException) -> None:
        """Delete the blocks that only the lost base had."""
        if isinstance(digests, BaseException):
            raise digests
        if not replica.writer.is_closed:
            replica.state.base.blocks.add_spare(digests)
            replica.perform(sweep_blocks(replica.state))

    # -- the scrub -----------------------------------------------------------------------------------------------------

    def read_blocks(self) -> Iterator[int]:
        """Read all blocks, and yield the size of each. A damaged one starts its repair, as with any other read."""
        for replica in list(self.replicas.values()):
            blocks = replica.state.base.blocks
            for block in list(blocks_in(blocks.maps)):
                if replica.writer.is_closed:
                    break
                with suppress(StorageFault):  # also if a compaction has replaced it meanwhile
                    blocks.read(block.digest)
                yield block.size

    def repair(self) -> None:
        """Review, and write the spaces again that have a damaged record on disk, but still all their data in memory."""
        known = self.losses
        self.review()
        places = [place for place, loss in self.losses.items() if loss.is_open and lost_data.is_one_record(place, loss)]
        for replica in self.replicas.values():
            if _is_in_document(replica.state, places):
                replica.perform(forced_compaction.on_damage(replica.state))
        if found := sum(place not in known and not losses.space_of(place) for place in places):
            self._services.emit(StateDamaged(found))

    @property
    def is_repairing(self) -> bool:
        """Whether a space is being rebuilt, written again, or joined with a member's snapshot."""
        if self._services.journal.fault is not None:
            return False  # none of these can end
        for replica in self.replicas.values():
            state = replica.state
            is_salvaging = not state.base.is_free and state.base.blocks.has_damage(state.base.blocks.maps)
            is_forced = state.compaction.is_forced
            if state.rebuild.is_stale or is_salvaging or is_forced or state.incoming.sender is not None:
                return True
        return False


def _on_disk(state: SpaceState) -> SpaceOnDisk:
    base = state.base
    floors = {**state.pruned, **{log.actor: log.floor.seq for log in state.logs.values()}}
    holes = base.holes
    if base.blocks.has_damage(base.blocks.maps):  # the rebuild that makes their holes may not have ended yet
        holes = with_lost(Coverage(floors, holes), base.blocks.damaged_in(base.blocks.maps))
    is_base_lost = not base.signature and losses.is_base_damaged(state.key, state.disk.damaged())
    return SpaceOnDisk(floors, holes, is_base_lost, b"".join(first for _, first, _ in base.pieces))


def _is_in_document(state: SpaceState, places: Iterable[Place]) -> bool:
    """Whether any of these damaged records was read before its damage, so that the document has its content."""
    for table, key in places:
        if table == records.BASE and key.startswith(state.key):
            return True
        logs = state.logs.values() if table == records.FRAMES else ()
        if any(log.key < key <= records.key_of(log.key, log.head.seq) for log in logs):
            return True
    return False


def _digests_on_disk(storage: Storage, stream_key: bytes) -> list[bytes]:
    digests = []
    with suppress(StorageFault), storage.reader() as disk:  # the others only take space
        for key, _ in disk.scan(records.BLOCKS, stream_key, records.after_prefix(stream_key)):
            digests.append(key[len(stream_key) :])
    return digests
