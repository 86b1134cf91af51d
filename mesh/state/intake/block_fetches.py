"""Fetches the blocks of a snapshot that this node's own base lacks, and checks them outside of the event loop."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from crdt.engine.paging import Maps, blocks_in
from mesh.base.messages import BlocksWant
from mesh.state.base.services import Services
from mesh.state.replica import base, offers
from mesh.state.replica.bundle import Bundle
from mesh.state.replica.replica import Replica
from mesh.state.replica.snapshot import Snapshot, check_blocks
from mesh.transport.errors import PeerFault
from mesh.transport.identity import NodeId
from mesh.transport.spool import Bytes

INFLATION = 4  # a block takes about as long to check as a snapshot of so many times its size


@dataclass(slots=True)
class Fetch:
    """``peer`` was asked for the blocks ``lacking`` of ``snapshot``. The others are those of ``own``, which is lent."""

    peer: NodeId
    snapshot: Snapshot
    signature: bytes
    lacking: Maps
    replica: Replica
    own: Maps
    moved: int  # when it was asked, or the peer last sent a part; monotonic ns
    is_complete: bool = False  # the blocks have arrived, and are being checked

    def checked(self, raw: Bytes, compute: Callable[..., str | None]) -> Snapshot:
        """The snapshot with the blocks in ``raw``. Slow: run it off the loop. Raises ``PeerFault``."""
        blocks = Bundle.of(blocks_in(self.lacking), raw)
        inflated_size = INFLATION * len(raw)
        if (rule := compute(inflated_size, check_blocks, self.lacking, self.snapshot.clock, blocks)) is not None:
            raise PeerFault(self.peer, rule)
        return replace(self.snapshot, blocks=blocks)


class Fetches:
    """At most one for each stream, so that a new member does not fetch a space from all its neighbours."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._fetches: dict[str, Fetch] = {}

    def __bool__(self) -> bool:
        return bool(self._fetches)

    def all(self) -> list[Fetch]:
        return list(self._fetches.values())

    def begin(self, replica: Replica, peer: NodeId, snapshot: Snapshot, signature: bytes) -> bool:
        """Ask for what is lacking, unless the space is busy with another snapshot. True: nothing is lacking."""
        state = replica.state
        own = state.base.blocks.maps
        # A block counts as checked only under the same description and path, which fix its keys and its depth.
        usable = state.base.blocks.without_damaged(own)
        lacking = {}
        for path, blocks in sorted(snapshot.maps.items()):
            known = set(usable.get(path, ()))
            lacking[path] = [block for block in blocks if block not in known]
        if not any(lacking.values()):
            return True
        if snapshot.stream not in self._fetches and state.incoming.sender is None:
            state.base.blocks.lend(own)
            now = self._services.env.mono()
            self._fetches[snapshot.stream] = Fetch(peer, snapshot, signature, lacking, replica, own, now)
            self._services.send(peer, BlocksWant(snapshot.stream, signature, offers.selection(snapshot.maps, lacking)))
        return False

    def find(self, peer: NodeId, stream: str, signature: bytes) -> Fetch | None:
        fetch = self._fetches.get(stream)
        return fetch if fetch is not None and (fetch.peer, fetch.signature) == (peer, signature) else None

    def end(self, fetch: Fetch) -> None:
        """It is complete, or was given up."""
        if self._fetches.get(fetch.snapshot.stream) is fetch:
            del self._fetches[fetch.snapshot.stream]
            if not fetch.replica.writer.is_closed:
                fetch.replica.perform(base.end_loan(fetch.replica.state, fetch.own))
