"""The state of one space on this node: its logs, and what is known about them. Plain data.

The functions of this folder read and change it, and return ``actions`` for the world outside. The disk is read only.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, NamedTuple, Protocol

from crdt import Document
from crdt.engine.paging import Checkpoint, Maps
from mesh.base.errors import SpaceReadOnly
from mesh.base.messages import Evidence
from mesh.protocol.effects import Head, Slot
from mesh.protocol.generations import read_stream
from mesh.state.base import records
from mesh.state.base.early_frames import EarlyFrames
from mesh.state.base.visitors import is_visitor, visitor_origin
from mesh.state.replica.fork_proof import unpack
from mesh.state.replica.log import BOTTOM, UNKNOWN_HASH, Log, follows
from mesh.state.replica.snapshot import Snapshot
from mesh.state.replica.spooled_logs import SpooledLogs
from mesh.state.replica.stored_blocks import StoredBlocks
from mesh.transport.base import Cut, Storage
from mesh.transport.frame import NO_LONGER_KNOWN, SignedFrame, parse, parse_stub
from mesh.transport.identity import LOG_BYTES, NodeId, Origin
from mesh.transport.spool import Bytes

if TYPE_CHECKING:
    from mesh.state.base.services import Services

PRUNE_LOGS_MIN = 8  # guess: fewer finished logs add less to a join than the members do


class Watcher(Protocol):
    """Somebody who wants the events of ``key``; ``None``: of all keys."""

    key: str | None

    def _follow(self, former: Document) -> Iterator[None]:
        """The document has taken the place of ``former``. Yields between the steps of what this has to do about it."""


class Base:
    """What lies below the floors: one signed snapshot on disk (``base.py``).

    ``pieces``: where it is, if it is large; ``lent``: pieces that are being sent, and how often. ``unsaved``: all of
    it, while it is on its way to disk. ``is_held``: another one, or another document, is being made away from the loop,
    and it is the only one. ``is_outdated``: this one was replaced all the same since then.
    """

    def __init__(self, blocks: StoredBlocks) -> None:
        self.size = 0  # without its blocks
        self.trunk_size = 0
        self.signature = b""
        self.blocks = blocks
        self.comparisons = 0  # of a former document with the present one, which read the blocks of both
        self.offers: list[tuple[bytes, Maps]] = []  # bases whose blocks a peer may ask for, with their signatures
        self.flat: Bytes | None = None  # the base without blocks, for members that do not read them
        self.awaiting_flat: dict[Hashable, Callable[[], None]] = {}
        self.unsaved: Bytes | None = None
        self.pieces: list[Cut] = []
        self.lent: Counter[Cut] = Counter()
        self.is_held = self.is_outdated = False

    def hold(self) -> None:
        """Another one is being made from here on."""
        self.is_held, self.is_outdated = True, False

    @property
    def is_free(self) -> bool:
        """Whether no other one is being made, and this one is on disk."""
        return not self.is_held and self.unsaved is None


class PendingFold(NamedTuple):
    """A ``checkpoint`` of the document that waits to become the base. ``cut`` has its stubs, and no state."""

    checkpoint: Checkpoint
    cut: Snapshot


class SpaceState:
    """``seqs`` says up to where each actor's operations count: the document's clock, but for logs that fell since.

    ``forks``: from which sequence on an actor signed two histories; ``proofs`` of it, as stubs, but for those that no
    other node can check any more. ``doubted``: own logs of which a peer holds another history, and which peers were
    asked for it; as long as there is one, nothing this node wrote leaves it. ``apart``: own logs that were left before
    any peer agreed with them. ``ends``: from which sequence on an actor had no right to write (``revocation.py``).
    """

    __slots__ = (
        "ahead",
        "all_apart",
        "apart",
        "asked",
        "awaited",
        "awaits_answer",
        "awaits_shrink",
        "base",
        "bytes",
        "cache",
        "checkpoint",
        "compute",
        "config",
        "disk",
        "doc",
        "doubted",
        "early",
        "ends",
        "entropy",
        "fault",
        "forks",
        "frames",
        "handed_back",
        "has_ended",
        "identity",
        "in_place_bytes_max",
        "is_bridging",
        "is_readable",
        "is_rebuilding",
        "is_stale",
        "is_tainted",
        "is_tended",
        "is_unheard",
        "joining",
        "journal",
        "keeps_writes",
        "key",
        "load",
        "logs",
        "lost",
        "mesh",
        "name",
        "next_snapshot",
        "node",
        "own",
        "proofs",
        "prune_logs_min",
        "pruned",
        "rebuilds",
        "refused",
        "restore",
        "rights",
        "seqs",
        "shrunk_at",
        "spool",
        "title",
        "visitor_logs",
        "visitor_numbers",
        "watches",
    )  # fmt: skip

    doc: Document
    own: Log  # what this node writes goes there

    def __init__(
        self,
        name: str,
        services: Services,
        load: Callable[[Snapshot], Document],
        watches: Iterable[Watcher],
        disk: Storage,
    ) -> None:
        """``load`` makes a document of this space; ``watches`` is true while somebody watches it."""
        self.name, self.load, self.watches = name, load, watches
        self.title, _ = read_stream(name)  # what people call it
        self.key = key = records.stream_key(name)
        self.identity, self.mesh, self.node = services.identity, services.mesh, services.identity.id
        self.config, self.disk, self.journal = services.config, disk, services.journal
        self.entropy, self.compute, self.spool = services.env.entropy, services.env.compute, services.env.spool
        self.early = EarlyFrames(services.early)
        self.base = Base(StoredBlocks(name, lambda: self.disk, services.damaged_blocks))
        self.cache = services.cache
        self.in_place_bytes_max = services.in_place_bytes_max
        self.checkpoint: PendingFold | None = None
        self.frames = self.bytes = 0  # above the floors, about
        self.fault: SpaceReadOnly | None = None  # why the space takes no writes at present
        self.keeps_writes = False  # its unsaved writes are deletes, which wait for a full volume and are not undone
        self.awaits_shrink = False  # see ``shrinking.py``; meanwhile it takes only deletes
        self.shrunk_at = 0  # the sum of its heads at the last attempt

        self.logs: dict[Origin, Log] = {}
        self.visitor_logs: dict[Origin, Log] = {}  # those of them that may be pruned one day
        self.visitor_numbers = services.visitor_numbers
        self.pruned: Mapping[str, int] = {}  # as in the base
        self.prune_logs_min = max(1, min(PRUNE_LOGS_MIN, self.config.origins_max // 4))
        self.has_ended = services.has_ended
        self.restore = services.restore
        self.seqs: dict[str, int] = {}
        self.forks: dict[str, int] = {}
        self.proofs: dict[Origin, Evidence] = {}
        self.asked: set[tuple[Origin, NodeId]] = set()  # for another history; once a link is enough
        self.doubted: dict[Origin, set[NodeId]] = {}
        self.awaits_answer = False  # it is partial, and no holder has listed its logs yet
        self.refused: dict[Origin, int] = {}  # up to where it was reported that frames of closed logs were refused

        self.is_stale = False  # the document shows what does not count any more, until another takes its place
        self.ahead: dict[Origin, Head] = {}  # the logs of which it shows more than they hold
        self.is_rebuilding = False  # away from the loop
        self.rebuilds = 0  # how often it became stale
        self.joining: NodeId | None = None  # whose large snapshot is being joined
        self.next_snapshot: tuple[Snapshot, NodeId] | None = None  # it waits for that
        self.is_bridging = False
        self.is_tended = False  # its garbage is being collected
        self.is_readable = False  # all frames can be read, though not sent

        end = records.after_prefix(key)
        for found, raw in disk.scan(records.FORKS, key, end):
            origin, proof = records.read_origin(found), unpack(raw)
            one = parse_stub(proof.one)
            self.forks[str(origin)] = one.first
            if one.former != NO_LONGER_KNOWN:
                self.proofs[origin] = proof
        self.rights = services.rights
        self.is_tainted = False  # the base has writes that do not count, and this node cannot vouch for it
        self.awaited: set[Origin] = set()  # logs that a frame waits for, though they do not count so far
        ends = () if self.rights is None else disk.scan(records.ENDS, key, end)
        self.ends = {self.log(records.read_origin(found)).actor: int.from_bytes(raw) for found, raw in ends}
        self.apart = {records.read_origin(found) for found, _ in disk.scan(records.APART, key, end)}
        self.all_apart = any(table in (records.OWN, records.APART) for table, _ in disk.damaged())
        self.lost = {records.read_origin(found) for found, _ in disk.scan(records.LOST, key, end)}
        self.handed_back: set[bytes] = set()  # digests of the frames of these that were rejected since the start
        self.is_unheard = next(iter(disk.scan(records.COUNTED, b"")), None) is not None  # it had met members

    @property
    def dropped(self) -> dict[str, int]:
        """From which sequence on the operations of an actor do not count, for either reason."""
        if not self.ends or not self.forks:
            return self.ends or self.forks
        return self.ends | {actor: min(seq, self.ends.get(actor, seq)) for actor, seq in self.forks.items()}

    def new_origin(self) -> Origin:
        """The name of a new log of this node, under the right that it has."""
        if self.rights is None and (number := next(self.visitor_numbers, None)) is not None:
            return visitor_origin(self.node, number)
        if self.rights is None or not (prefixes := self.rights.log_prefixes(self.node, self.title)):
            return Origin.new(self.node, self.entropy)
        return Origin.of(self.node, prefixes[0] + self.entropy(LOG_BYTES - len(prefixes[0])))

    @property
    def has_floors(self) -> bool:
        """Whether any log begins above the base."""
        return any(log.floor.seq for log in self.logs.values())

    @property
    def is_large(self) -> bool:
        """Whether the loop should not wait for all of it to be read or written."""
        return self.is_paged or self.base.size + self.bytes > self.config.join_inline_bytes

    @property
    def is_paged(self) -> bool:
        """Whether the base or the document has blocks."""
        return bool(self.base.blocks.maps) or self.doc.has_paged_maps

    @property
    def may_replace_base(self) -> bool:
        """Whether another base can be made: no other one is, and the disk takes it."""
        return self.base.is_free and self.journal.fault is None

    @property
    def prunes(self) -> bool:
        """Whether a new base omits the stubs of finished logs. A few visitors are not worth the loss of the proofs."""
        return len(self.visitor_logs) + len(self.pruned) >= self.prune_logs_min

    def weigh(self) -> None:
        """Logs were cut."""
        self.frames = sum(log.frames for log in self.logs.values())
        self.bytes = sum(log.bytes for log in self.logs.values())

    def log(self, origin: Origin) -> Log:
        """The log of ``origin``, empty if it is new. A pruned one continues at its end."""
        log = self.logs.get(origin)
        if log is None:
            end = self.pruned.get(str(origin))
            log = self.add_log(origin, BOTTOM if end is None else Head(end, UNKNOWN_HASH))
        return log

    def add_log(self, origin: Origin, floor: Head, stub: bytes = b"") -> Log:
        log = self.logs[origin] = Log(Slot(self.name, origin), floor, stub, self.forks.get(str(origin), 0))
        if is_visitor(log.actor):
            self.visitor_logs[origin] = log
        return log

    def is_finished(self, actor: str) -> bool:
        """Whether this is the log of a visitor, and is closed exactly where it ends (``pruning.py``)."""
        return self.doc.is_finished(actor) and is_visitor(actor)

    def pruned_end(self, origin: Origin) -> int:
        """Up to where a log was pruned; 0 if it was not."""
        return self.pruned.get(str(origin), 0) if self.pruned else 0

    def read_frames(self) -> tuple[dict[Origin, Iterator[SignedFrame]], list[SignedFrame], dict[Origin, None]]:
        """The frames on disk: those that continue their log's floor in one chain, and the others. And the logs that
        have some below it, which the last life had not removed yet."""
        loose: list[SignedFrame] = []
        passed: dict[Origin, None] = {}

        def chained() -> Iterator[tuple[Origin, bytes]]:
            heads: dict[Origin, Head] = {}
            for _, raw in self.disk.scan(records.FRAMES, self.key, records.after_prefix(self.key)):
                frame = parse(raw)
                floor = self.log(frame.origin).floor
                if frame.last <= floor.seq:
                    passed[frame.origin] = None
                elif follows(frame, heads.get(frame.origin, floor)):
                    heads[frame.origin] = Head(frame.last, frame.digest)
                    yield frame.origin, raw
                else:
                    loose.append(frame)

        return SpooledLogs(chained(), self.spool).read(), loose, passed
