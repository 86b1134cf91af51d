"""Services that all spaces of a node share: clock, disk, sending, events."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator
from dataclasses import dataclass, field

from crdt.core.blocks import BlockCache
from mesh.base.dangers import Dangers
from mesh.base.messages import LinkMessage
from mesh.base.state_config import StateConfig
from mesh.protocol.effects import Event, Slot
from mesh.protocol.facts import Dropped, Fact
from mesh.protocol.joining import Joining
from mesh.protocol.members import MemberTable
from mesh.protocol.reasons import DropReason
from mesh.state.base import records, visitors
from mesh.state.base.early_frames import Allowance
from mesh.state.base.rights import WriteRights
from mesh.state.disk.journal import Journal
from mesh.state.disk.restore_mark import RestoreMark
from mesh.state.disk.sweeper import Sweeper
from mesh.state.disk.volume import disk_space
from mesh.transport.base import SECOND, Env, Storage
from mesh.transport.identity import Identity, Mesh, NodeId, Origin
from mesh.trust.trust import Trust

DROPPED_TOLD_EVERY_NS = 60 * SECOND


@dataclass(frozen=True, slots=True, kw_only=True)
class Network:
    """What streams need that do not use the overlay."""

    table: MemberTable
    post: Callable[[NodeId, LinkMessage], None]  # to any member; it may be lost
    push: Callable[[NodeId, bytes], bool]  # a new frame; False: it may not arrive
    arriving: Callable[[], list[NodeId]]  # members whose frames or snapshot are being taken in
    withhold: Callable[[str], None]  # the overlay forgets this stream
    lacks: Callable[[str], bool]  # whether a neighbour has more of this ordinary space
    announcers: Callable[[str, Callable[[NodeId], bool]], list[NodeId]]  # see ``Logs.announcers``
    has_fetched: Callable[[str], bool]  # whether the first fetch of this ordinary space is over
    is_unfinished: Callable[[str], bool]  # only a part of that stream has arrived, perhaps in an earlier run
    joining: Joining


@dataclass(slots=True, kw_only=True)
class Services:
    """Handed to every part of this package; only the callbacks at its end are set later, once.

    ``feed`` gets ``Held``, ``Repeated``, ``Gap`` and ``Forked`` for the protocol stack, ``tell`` facts, ``on_fault`` a
    peer that sent what no correct node sends. ``send`` answers whether a lane took the message; ``reach`` sends to a
    member over its link, or sealed through others.
    """

    env: Env
    identity: Identity
    mesh: Mesh
    storage: Storage
    config: StateConfig
    tell: Callable[[Fact], None]
    feed: Callable[[Event], None]
    send: Callable[[NodeId, LinkMessage], bool]
    reach: Callable[[NodeId, LinkMessage], bool]
    on_fault: Callable[[NodeId, str], None]
    trust: Trust | None = None  # in a mesh by invitation
    is_shut_out: Callable[[], bool] = lambda: False  # members refuse this node as revoked, which is no proof
    is_clone: Callable[[], bool] = lambda: False  # it is refused, since another process had its key first
    has_disk: bool = True
    dangers: Dangers = field(default_factory=Dangers)
    restore: RestoreMark | None = None
    visitor_numbers: Iterator[int] = field(init=False)  # for the ids of its logs; none if it has a disk
    has_ended: Callable[[Origin], bool] = field(init=False)  # whether its writer has no disk, and is taken for gone
    rights: WriteRights | None = field(init=False)
    journal: Journal = field(init=False)
    network: Network = field(init=False)
    sweeper: Sweeper = field(init=False)
    early: Allowance = field(init=False)  # of all spaces together
    cache: BlockCache = field(init=False)  # likewise
    damaged_blocks: set[bytes] = field(init=False)  # the keys of their records
    on_durable: Callable[[str, list[Origin]], None] = field(init=False)  # more of these logs of a stream is on disk
    before_seal: Callable[[], None] = field(init=False)  # a frame is about to be signed
    spread: Callable[[str, LinkMessage], None] = field(init=False)  # to the peers that hold a stream
    awaited: Container[Slot] = field(default=(), init=False)  # logs that a member wants confirmed
    holders: Callable[[str], int] = field(init=False)  # how many members hold a stream, this node among them
    name_of: Callable[[NodeId], str] = field(init=False)  # also of a member that is known from disk alone
    _dropped_told: int = field(default=0, init=False)  # monotonic ns before which it is not said again

    def __post_init__(self) -> None:
        self.rights = None if self.trust is None else WriteRights(self.trust)
        self.visitor_numbers = iter(range(0 if self.has_disk else visitors.LOGS_MAX))
        self.journal = Journal(self.env, self.storage, self.config)
        self.sweeper = Sweeper(self.env, self.storage, self.journal)
        self.early = Allowance(self.config.pending_frames_bytes_max)
        self.cache = BlockCache(self.config.cache_bytes_max)
        self.damaged_blocks = {key for table, key in self.storage.damaged() if table == records.BLOCKS}

    @property
    def restore_id(self) -> bytes:
        return b"" if self.restore is None else self.restore.id

    @property
    def is_revoked(self) -> bool:
        """Whether this node has the statement that revokes it."""
        return self.trust is not None and self.trust.is_revoked(self.identity.id)

    def in_place_bytes_max(self) -> int:
        """How large a base may be that is written in place of the old one. 0 unless the volume is almost full."""
        space = disk_space(self.storage)
        if space is None or not (self.journal.is_full or space.free < 4 * space.headroom):
            return 0
        return min((space.free + space.reserve) // 2, self.config.backlog_bytes_max)

    def later(self, call: Callable[[], None]) -> None:
        """Call at the next turn of the loop."""
        self.env.call_at(self.env.mono(), call)

    def tell_dropped(self, reason: DropReason) -> None:
        """Say that something was dropped, but not for every frame of a flood."""
        mono = self.env.mono()
        if mono >= self._dropped_told:
            self._dropped_told = mono + DROPPED_TOLD_EVERY_NS
            self.tell(Dropped(reason, 1))
