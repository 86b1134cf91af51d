"""The node's services, which all spaces share. They keep this package from depending on the runtime."""

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field

from gossamer.crdt.core.blocks import BlockCache
from gossamer.mesh.base.dangers import Dangers
from gossamer.mesh.base.messages import LinkMessage
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.base.waits import Progress
from gossamer.mesh.protocol.effects import Event
from gossamer.mesh.protocol.facts import Dropped, Fact
from gossamer.mesh.protocol.joining import Joining
from gossamer.mesh.protocol.members import MemberTable
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.mesh.state.base import records, visitors
from gossamer.mesh.state.base.early_frames import BufferBudget
from gossamer.mesh.state.base.rights import WriteRights
from gossamer.mesh.state.disk.journal import Journal
from gossamer.mesh.state.disk.pieces import PieceReader
from gossamer.mesh.state.disk.restore_mark import RestoreMark
from gossamer.mesh.state.disk.sweeper import Sweeper
from gossamer.mesh.state.disk.volume import disk_space
from gossamer.mesh.state.disk.write_limits import WriteLimits
from gossamer.mesh.trust.trust import Trust
from gossamer.transport.base import SECOND, Env, Storage
from gossamer.transport.identity import Identity, Mesh, NodeId, Origin

DROP_REPORT_EVERY_NS = 60 * SECOND


@dataclass(frozen=True, slots=True, kw_only=True)
class Network:
    """The network as spaces see it: membership, the progress of fetches, and direct sends that bypass gossip."""

    table: MemberTable
    post: Callable[[NodeId, LinkMessage], None]  # to any member; it may be lost
    push: Callable[[NodeId, bytes], bool]  # sends a new frame, and returns False if it may not arrive
    send_snapshot: Callable[[NodeId, str, PieceReader], None]  # sends it unrequested; it may be lost
    arriving: Callable[[], list[NodeId]]  # the members whose frames or snapshot are received and not applied yet
    withhold: Callable[[str], None]  # removes this stream from the overlay
    lacks: Callable[[str], bool]  # whether a neighbour has more of this ordinary space
    # This node's position in each log of that stream of which only neighbours other than the given ones have more.
    missing_logs: Callable[[str, Collection[NodeId]], dict[Origin, int]]
    announcers: Callable[[str, Callable[[NodeId], bool]], list[NodeId]]  # see ``Logs.announcers``
    has_fetched: Callable[[str], bool]  # whether the first fetch of this ordinary space is over
    is_unfinished: Callable[[str], bool]  # only a part of that stream has arrived, perhaps in an earlier run
    on_part: Callable[[str], None]  # a part of that stream is about to be stored, and no log shows it
    joining: Joining
    progress: Progress  # wakes the waits for ``joining``


@dataclass(slots=True, kw_only=True)
class Services:
    """The node's environment, configuration, storage and callbacks, which every part of this package receives."""

    env: Env
    identity: Identity
    mesh: Mesh
    storage: Storage
    config: StateConfig
    emit: Callable[[Fact], None]  # to observers
    feed: Callable[[Event], None]  # to the protocol stack, such as ``Held`` and ``Gap``
    send: Callable[[NodeId, LinkMessage], bool]  # to a linked peer; returns whether the message was queued
    reach: Callable[[NodeId, LinkMessage], bool]  # to any member, over its link or relayed by others
    on_fault: Callable[[NodeId, str], None]  # a peer has sent what no correct node sends
    trust: Trust | None = None  # in a mesh by invitation
    rights: WriteRights | None = None  # likewise
    is_presumed_revoked: Callable[[], bool] = lambda: (
        False
    )  # members refuse this node as revoked; it may lack the statement
    is_clone: Callable[[], bool] = lambda: False  # it is refused, since another process had its key first
    has_disk: bool = True
    dangers: Dangers = field(default_factory=Dangers)
    restore: RestoreMark | None = None

    # Created by ``__post_init__``.
    visitor_numbers: Iterator[int] = field(init=False)  # for the ids of this node's logs; empty if it has a disk
    journal: Journal = field(init=False)
    sweeper: Sweeper = field(init=False)
    early: BufferBudget = field(init=False)  # the memory for early frames, of all spaces together
    cache: BlockCache = field(init=False)  # shared by all spaces
    damaged_blocks: set[bytes] = field(init=False)  # the keys of their records

    # ``Runtime`` sets it before the node starts. The parts that send need the spaces, so they are created later.
    network: Network = field(init=False)

    _next_drop_report: int = field(default=0, init=False)  # monotonic ns

    def __post_init__(self) -> None:
        self.visitor_numbers = iter(range(0 if self.has_disk else visitors.LOGS_MAX))
        self.journal = Journal(self.env, self.storage, self.config)
        self.sweeper = Sweeper(self.env, self.storage, self.journal)
        self.early = BufferBudget(self.config.pending_frames_bytes_max)
        self.cache = BlockCache(self.config.cache_bytes_max)
        self.damaged_blocks = {key for table, key in self.storage.damaged() if table == records.BLOCKS}

    @property
    def restore_id(self) -> bytes:
        return b"" if self.restore is None else self.restore.id

    @property
    def is_revoked(self) -> bool:
        """Whether this node has the statement that revokes it."""
        return self.trust is not None and self.trust.is_revoked(self.identity.id)

    def write_limits(self) -> WriteLimits:
        """Return what the volume can still take."""
        space = disk_space(self.storage)
        if space is None:
            return WriteLimits()
        spare = 0 if self.journal.is_full else space.free - space.headroom
        return WriteLimits(spare, min((space.free + space.reserve) // 2, self.config.backlog_bytes_max))

    def later(self, call: Callable[[], None]) -> None:
        """Call at the next turn of the loop."""
        self.env.call_at(self.env.mono(), call)

    def emit_dropped(self, reason: DropReason) -> None:
        """Report that something was dropped, at most once a minute, so that a flood does not fill the log."""
        mono = self.env.mono()
        if mono >= self._next_drop_report:
            self._next_drop_report = mono + DROP_REPORT_EVERY_NS
            self.emit(Dropped(reason, 1))
