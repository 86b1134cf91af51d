"""The interface to the outside world: clock, network, disk, randomness, threads.

Production (``transport.system_env``) and the simulator (``sim.machine.env``) both implement ``Env``. Time is
int nanoseconds. Callbacks run on the event loop, one at a time, never inside the call that caused them.
"""

import enum
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from random import Random
from typing import Any, Literal, NamedTuple, Protocol, runtime_checkable

from gossamer.crdt.core.root_errors import MeshError
from gossamer.transport.directories import Directories
from gossamer.transport.identity import NodeId, Suite
from gossamer.transport.spool import Spools

SECOND = 1_000_000_000
MILLISECOND = 1_000_000

FRAME_BYTES_MAX = 1 << 20  # a protocol constant: nodes must agree on what is valid
LARGE_FRAME_BYTES_MAX = (64 << 20) + 4096  # a signed frame with one large change, which links carry in parts
MESSAGE_BYTES_MAX = FRAME_BYTES_MAX + (64 << 10)  # size of a conduit message: the largest frame, and small ones with it
CLOSED_BY_PEER = "closed by the other end: "  # begins the reason of a conduit's end; the peer's own reason follows
PAIRING_TAG = b"pairing1"  # announced in place of a mesh's tag while two nodes search for each other to pair


class Lane(enum.IntEnum):
    """The priority of a frame on a link. Lower values are sent first, and each lane has its own bounded queue."""

    CONTROL = 0  # membership, probes, digests, credit: small, needs no credit
    DIRECT = 1  # messages to one node
    BROADCAST = 2  # new changes, topics
    SYNC = 3  # repair and snapshots


class Timer(Protocol):
    """A handle to cancel something that is scheduled. ``cancel`` does nothing if it is repeated or comes too late."""

    def cancel(self) -> None: ...


class Conduit(Protocol):
    """A raw connection: ordered messages to an unauthenticated peer, over a WebSocket, in memory, or simulated.

    Delivery is not guaranteed. The conduit may close at any moment, and messages in flight are then lost without
    notice. The owner must set the callbacks before it returns to the event loop.
    """

    remote: str  # the address of the other end
    is_far: bool  # it leaves the local network, where sending a byte takes longer than compressing it
    is_linked: bool  # its link sets this; from then on the node limits such conduits, and the listener does not
    binding: bytes  # channel binding: the 32-byte hash of the TLS certificate, which exposes a man in the middle
    on_message: Callable[[bytes], None]
    on_part: Callable[[], None]  # more bytes have arrived of a message that was incomplete
    on_drained: Callable[[], None]  # the backlog has drained
    on_close: Callable[[str], None]  # called exactly once and last, with the reason

    @property
    def backlog(self) -> int:
        """The bytes that are queued and not yet written. The conduit sets no limit, so the sender must."""

    def send(self, message: bytes) -> None:
        """Queue a message of at most ``MESSAGE_BYTES_MAX`` bytes, without waiting. A closed conduit ignores it."""

    def close(self, reason: str = "closed") -> None:
        """Flush as much as the socket accepts, and close. ``on_close`` is still called once."""


@runtime_checkable
class HasUser(Protocol):
    """A ``Conduit`` whose other end may be a process of another user of this machine."""

    def other_user(self) -> int | None:
        """Return the id of that user, or None if the other end belongs to this user or to another machine."""


class Link(Protocol):
    """An authenticated connection to ``peer``. It may close at any moment, and frames in flight are then lost.

    While it is open, each frame arrives exactly once, in the order of its lane. The urgent frames of a lane have an
    order of their own. Receiving never waits for sending. Callbacks run directly on the event loop, without a task.
    """

    peer: NodeId
    dialed: bool  # this node opened the connection
    remote: str  # the address of the other end, for display and for the list of last-known peers
    rtt_ns: int  # the round-trip time, measured in the handshake
    on_frame: Callable[[Lane, bytes], None]
    on_part: Callable[[], None]  # a frame is arriving in parts, which shows that the peer is alive
    on_writable: Callable[[Lane], None]  # a lane that refused a frame has space again
    on_close: Callable[[str], None]  # called exactly once and last, with a cause of ``effects.LinkClosed``

    def try_send(self, lane: Lane, frame: bytes, urgent: bool = False) -> bool:
        """Queue ``frame``, of at most ``FRAME_BYTES_MAX`` bytes. An ``urgent`` one overtakes the others in its lane.

        Returns False if the lane is full: wait for ``on_writable``. A closed link drops the frame and returns True.
        """

    def gather(self) -> None:
        """Batch all frames of this turn of the loop, including the first. Call it when several are about to be sent."""

    def has_capacity(self, lane: Lane, size: int, urgent: bool = False) -> bool:
        """Whether ``try_send`` would accept a frame of ``size`` bytes now. Ask this before building an expensive frame.

        False counts as a refusal, so ``on_writable`` follows.
        """

    def unsent(self, lane: Lane) -> tuple[bytes, ...]:
        """Return the frames that are queued in ``lane``. On a closed link, these were never sent."""

    def withdraw(self, lane: Lane, frame: bytes) -> bool:
        """Remove a queued frame from ``lane``, which may call ``on_writable``. Returns False if it was already sent."""

    def consumed(self, lane: Lane, size: int) -> None:
        """Report that ``size`` bytes from ``on_frame`` are processed. The peer gets that much credit back."""

    def close(self, cause: str) -> None:
        """Flush as much of the queues as the socket accepts at once, and close."""


class DialFault(enum.StrEnum):
    """Why a connection could not be opened."""

    REFUSED = "refused"  # the host is up, but no process listens on the port
    UNREACHABLE = "unreachable"
    TIMEOUT = "timeout"
    TLS = "tls"
    INVALID = "invalid"  # the text is not a valid address


@dataclass(frozen=True, slots=True)
class DialFailed:
    """The result of a dial that opened no connection. Retrying is safe."""

    address: str
    fault: DialFault
    detail: str = ""
    was_accepted: bool = False  # it timed out after the host had accepted the TCP connection


class Listener(Protocol):
    """A port that accepts connections. ``addresses`` is computed on each use, because network interfaces change."""

    @property
    def addresses(self) -> tuple[str, ...]:
        """Every usable address of this host, with the port, the most useful first."""

    async def close(self) -> None: ...


class Transport(Protocol):
    """Opens and accepts raw connections. Addresses are ``HOST:PORT``, IPv6 in brackets."""

    async def listen(self, address: str, on_conduit: Callable[[Conduit], None]) -> Listener:
        """Accept connections at ``address`` (port 0: any). Raises ``OSError`` when the port is taken."""

    def dial(self, address: str, on_done: Callable[[Conduit | DialFailed], None], timeout_ns: int) -> Timer:
        """Connect to ``address``. ``on_done`` gets the outcome exactly once, unless the dial is cancelled first."""


@dataclass(frozen=True, slots=True)
class Hint:
    """A node may be at these addresses. The handshake decides whether it is a member."""

    source: str  # the name of the discovery, as ``node.explain()`` shows it
    addresses: tuple[str, ...]  # HOST:PORT
    node: NodeId | None = None  # the expected node; None: any node that answers


@dataclass(frozen=True, slots=True)
class Announcement:
    """What a ``Discovery`` may publish about its node: its id ``node``, and the ``port`` at which it listens.

    Internal: ``sign``, ``verify``, ``size``, ``is_linked``, ``interval_s``, ``listens_at``.
    """

    mesh_tag: bytes
    node: NodeId
    port: int
    sign: Callable[[bytes], bytes]  # signs a datagram for the purpose "scout"
    verify: Callable[[bytes, bytes, bytes], bool]  # (node, datagram, signature) for the same purpose
    loopback_only: bool = False
    size: Callable[[], int] = lambda: 1  # the number of known members, including this node
    is_linked: Callable[[NodeId], bool] = lambda node: False
    interval_s: float = 10.0  # between its queries, once it has found a mesh
    listens_at: Callable[[str], bool] = lambda host: True  # whether it accepts connections at this address of its host


class Discovery(Protocol):
    """A source of hints, for ``Node(discovery=…)``. Its methods run on the node's event loop, and return promptly.

    It handles its own failures, and shows them in ``explain``. An error of ``start`` ends the start of the node. For a
    list that only has to be polled, a ``Registry`` is less work.
    """

    name: str

    async def start(self, announcement: Announcement, on_hint: Callable[[Hint], None]) -> None:
        """The node listens. Until ``stop``, call ``on_hint`` on its loop for each node that is found."""

    def rescan(self) -> None:
        """Search again at once, because the network has changed."""

    def explain(self) -> Mapping[str, Any]:
        """Return its activity and its last failure as plain values, for ``gossamer doctor``."""

    async def stop(self) -> None:
        """The node has stopped."""


@runtime_checkable
class HasRound(Protocol):
    """A ``Discovery`` whose first answers may be late. The search of a new node waits for them."""

    def round_left_s(self) -> float:
        """Return for how long answers to its first queries may still arrive, or 0 once that round is over."""


Put = tuple[str, bytes, bytes]  # a write: table, key, value
KeyRange = tuple[str, bytes, bytes]  # a range to delete: table, first key, key after the last


class Records(Protocol):
    """Read access to tables of records, which are ordered by key. Methods raise ``StorageFault``.

    A record that fails its checksum is never returned. ``scan`` skips it, and ``Storage.damaged`` reports it.
    """

    def get(self, table: str, key: bytes) -> bytes | None: ...

    def scan(self, table: str, first: bytes, after: bytes | None = None) -> Iterable[tuple[bytes, bytes]]:
        """Yield the records with ``first <= key < after`` in order. They are read lazily, so stopping is cheap."""


class Storage(Records, Protocol):
    """Records that can also be written.

    ``commit`` is atomic, and durable when it returns. If it raises ``StorageFault``, nothing of the batch is stored.
    ``get`` may be called on any thread, but ``scan`` only on the event loop. Other threads scan through ``reader``.
    """

    def commit(self, puts: Sequence[Put], deletes: Sequence[KeyRange] = ()) -> None:
        """Apply the deletes, then the puts. This blocks, so offload it to ``Thread.DISK``, which keeps the order."""

    def reader(self) -> AbstractContextManager[Records]:
        """Open a view of the same records, for offloaded work that reads many of them."""

    def damaged(self) -> Sequence[tuple[str, bytes]]:
        """Return the table and key of each record that was found corrupt, and not replaced or removed since."""

    def close(self) -> None: ...


class StorageFault(MeshError):
    """Reading from or writing to disk failed: the disk is full, read-only or damaged.

    A failed write stored nothing of its batch. Later writes may succeed.
    """


class StorageInUse(StorageFault):
    """Another node is using this data directory. Nothing was opened."""


class Thread(enum.Enum):
    """The threads for offloaded work. Each runs one job at a time, so short jobs and long ones are kept apart."""

    DISK = "disk"  # commits and nothing else: every ``flush`` waits for them
    SHORT = "short"  # milliseconds: signatures
    LONG = "long"  # up to seconds: work that grows with the size of a space
    SPARE = "spare"  # any thread that is idle, or a new one: SQL statements. The caller limits how many it starts


Elsewhere = Literal["", "thread", "loop", "closed loop", "process"]  # why a caller may not use a node; "" if it may


class Usage(NamedTuple):
    """The CPU time and the resident memory of a process."""

    cpu_s: float
    memory_bytes: int


class Env(Protocol):
    """A node's interface to the outside: clocks, random numbers, the network, the disk and threads.

    There is one implementation for real machines, and one in the simulator.
    """

    @property
    def transport(self) -> Transport:
        """The transport that connects this node to others."""

    @property
    def suite(self) -> Suite:
        """The functions that sign and verify."""

    @property
    def elsewhere(self) -> Callable[[], Elsewhere]:
        """A function that returns why the caller may not use the node, or "" if it may.

        A node belongs to one event loop in one thread.
        """

    @property
    def spool(self) -> Spools:
        """Temporary space for large values, beside the storage once that is open. It can be passed to ``compute``."""

    @property
    def directories(self) -> Directories:
        """The locks and the hosts of the data directories on this machine."""

    def now(self) -> int:
        """Return the wall-clock time in nanoseconds since 1970. It may jump: use it only for timestamps."""

    def mono(self) -> int:
        """Return the monotonic time in nanoseconds. All waits and timeouts use this clock."""

    def busy(self) -> int:
        """Return the CPU time of the node's thread in nanoseconds. It stops while the process is suspended."""

    def usage(self) -> Usage:
        """Return what the node's whole process uses."""

    def call_at(self, when_ns: int, callback: Callable[[], None]) -> Timer:
        """Call ``callback`` once, when ``mono() >= when_ns``."""

    def rng(self, stream: str) -> Random:
        """Return a separate random generator for ``stream``. Drawing from one stream never affects another."""

    def entropy(self, count: int) -> bytes:
        """Return ``count`` unpredictable bytes, for keys, nonces and log ids."""

    def discoveries(self) -> Sequence[Discovery]:
        """Return new discovery sources for this node's network. The caller starts and stops them."""

    def machine_ids(self) -> Sequence[str]:
        """Return the ids of this machine's system and hardware, as far as they can be read."""

    def load_seed(self, data: str | None) -> bytes:
        """Return the 32-byte seed of the node's key from the directory ``data``, creating it on first use.

        With None, return a new seed. Raises ``StorageFault`` if the key file is damaged or other users can read it.
        """

    def open_storage(self, data: str | None) -> Storage:
        """Open the records in the directory ``data`` exclusively, or in memory with None. Raises ``StorageFault``."""

    def offload[T](
        self, work: Callable[[], T], done: Callable[[T | BaseException], None], thread: Thread = Thread.SHORT
    ) -> None:
        """Run ``work`` on ``thread``, then call ``done`` on the event loop with its result or exception."""

    def compute[T](self, size: int, function: Callable[..., T], *arguments: Any) -> T:
        """Return ``function(*arguments)``, blocking until it is done. Call this from offloaded work.

        The function must be pure, and reads about ``size`` bytes. If that is large, it runs in a way that does not
        starve the event loop or the disk's thread.
        """

    def adapt_sql(self, connection: Any) -> None:
        """Give SQLite's functions on ``connection`` this clock and these random numbers. Call it on any thread."""

    def spawn(self, task: Coroutine[Any, Any, None], name: str) -> Timer:
        """Run the coroutine ``task`` in the background. ``cancel`` on the result stops it. Exceptions are reported."""

    def release(self, task: Any) -> None:
        """Detach an asyncio task that waits for the node to stop.

        If ``spawn`` started it, it is no longer cancelled or awaited.
        """

    async def sleep(self, seconds: float) -> None: ...

    async def close(self) -> None:
        """Release sockets and threads. The code that created the environment calls this after the node has stopped."""


def ignore(*_: object) -> None:
    """The callback of a link, conduit or discovery that has no owner yet, or has ended."""
