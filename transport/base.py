"""The interface to the outside world: clock, network, disk, randomness, threads.

Production (``transport.system_env``) and the simulator (``sim.machine.env``) both implement ``Env``. Time is
int nanoseconds. Callbacks run on the event loop, one at a time, never inside the call that caused them.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from random import Random
from typing import Any, Literal, NamedTuple, Protocol, TypeVar, runtime_checkable

from crdt.core.root_errors import MeshError

from .identity import NodeId, Suite
from .spool import Spools

T = TypeVar("T")

SECOND = 1_000_000_000
MILLISECOND = 1_000_000

FRAME_BYTES_MAX = 1 << 20  # a protocol constant: nodes must agree on what is valid
MESSAGE_BYTES_MAX = FRAME_BYTES_MAX + (64 << 10)  # one conduit message: a largest frame, and room to coalesce
PAIRING_TAG = b"pairing1"  # in place of a mesh's tag: what two nodes announce while they look for each other to pair


class Lane(enum.IntEnum):
    """What may overtake what on one link: lower goes first. Each lane is bounded by itself."""

    CONTROL = 0  # membership, probes, digests, credit: small, needs no credit
    DIRECT = 1  # messages to one node
    BROADCAST = 2  # new changes, topics
    SYNC = 3  # repair and snapshots


class Timer(Protocol):
    """Something that will happen and can still be called off. ``cancel`` twice, or after the fact, does nothing."""

    def cancel(self) -> None: ...


class Conduit(Protocol):
    """An ordered pipe of messages to somebody not yet known: a WebSocket, a pair in memory, a simulated link.

    Not promised: that what was sent arrives. It may end at any moment, and messages in flight then vanish, unreported.
    The owner sets the three callbacks before it returns to the loop.
    """

    remote: str  # the address of the other end, for people
    is_far: bool  # whether it leaves the local network: each byte then costs more time than to compress it
    is_client: bool  # set by its link: a client has proven the secret, so it does not count as a stranger or member
    binding: bytes  # 32 bytes both ends compute alike and no man in the middle can: the hash of the TLS certificate
    on_message: Callable[[bytes], None]
    on_drained: Callable[[], None]  # backlog fell to what the wire takes at once; more may be sent
    on_close: Callable[[str], None]  # exactly once, last; why, in words

    @property
    def backlog(self) -> int:
        """Bytes taken by ``send`` and not yet by the wire. A sender keeps it small; the conduit does not bound it."""

    def send(self, message: bytes) -> None:
        """Queue one message of at most ``MESSAGE_BYTES_MAX`` bytes. Never waits; after the end it does nothing."""

    def close(self, reason: str = "closed") -> None:
        """End it, after what was sent is flushed as far as the wire takes it. ``on_close`` still follows, once."""


class Link(Protocol):
    """One authenticated conversation with ``peer``. May end at any moment; frames in flight then vanish, unreported.

    In order within a lane (the urgent by themselves) and at most once while it lasts; loses frames only by ending.
    Receiving never waits on sending. Calls back on the loop, never through a task.
    """

    peer: NodeId
    dialed: bool  # we dialled it, rather than accepted
    remote: str  # the address it goes to, for people and for last-known peers
    rtt_ns: int  # of the handshake
    on_frame: Callable[[Lane, bytes], None]
    # After a ``try_send`` that was refused: this lane has room again. CONTROL, which never refuses: what was handed to
    # the wire has left, so the machine of ``peer`` takes something.
    on_writable: Callable[[Lane], None]
    on_close: Callable[[str], None]  # exactly once, last; a cause of ``mesh.protocol.effects.LinkClosed``

    def try_send(self, lane: Lane, frame: bytes, urgent: bool = False) -> bool:
        """Queue ``frame`` (at most ``FRAME_BYTES_MAX``); ``urgent`` ones go before what else waits in the lane. False:
        it is full and nothing was taken; wait for ``on_writable``. True after the end too: lost with the link."""

    def gather(self) -> None:
        """More is about to be sent: what this turn of the loop brings leaves together, the first frame too."""

    def has_room(self, lane: Lane, size: int, urgent: bool = False) -> bool:
        """Whether ``try_send`` would take a frame of ``size`` bytes now; before making one is dear. False counts as a
        refusal: ``on_writable`` follows."""

    def unsent(self, lane: Lane) -> tuple[bytes, ...]:
        """The frames that wait in ``lane``; after the end those that never left."""

    def withdraw(self, lane: Lane, frame: bytes) -> bool:
        """Take back a frame that waits in ``lane``; ``on_writable`` may be called meanwhile. False: it has left."""

    def consumed(self, lane: Lane, size: int) -> None:
        """The owner is done with ``size`` bytes that ``on_frame`` gave it: the peer gets that much credit back."""

    def close(self, cause: str) -> None:
        """End it after what was queued is flushed, as far as the wire takes it at once."""


class DialFault(enum.StrEnum):
    """Why a dial made no conduit."""

    REFUSED = "refused"  # a host answered that nobody listens there
    UNREACHABLE = "unreachable"
    TIMEOUT = "timeout"
    TLS = "tls"
    INVALID = "invalid"  # no address at all


@dataclass(frozen=True, slots=True)
class DialFailed:
    """One address did not answer as a node would. Safe to retry."""

    address: str
    fault: DialFault
    detail: str = ""


class Listener(Protocol):
    """An open door. ``addresses`` is read anew each time, since interfaces come and go."""

    @property
    def addresses(self) -> tuple[str, ...]:
        """Where others may dial, most useful first: every usable address of this host, with the port."""

    async def close(self) -> None: ...


class Transport(Protocol):
    """Opens and accepts conduits. Addresses are ``HOST:PORT``, IPv6 in brackets."""

    async def listen(self, address: str, on_conduit: Callable[[Conduit], None]) -> Listener:
        """Accept conduits at ``address`` (port 0: any). Raises ``OSError`` when the port is taken."""

    def dial(self, address: str, on_done: Callable[[Conduit | DialFailed], None], timeout_ns: int) -> Timer:
        """Try one address; ``on_done`` gets the outcome exactly once, unless cancelled before."""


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
    size: Callable[[], int] = lambda: 1  # how many members it knows now, itself among them
    is_linked: Callable[[NodeId], bool] = lambda node: False
    interval_s: float = 10.0  # between its questions, while it has a mesh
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
        """What it did, and the last thing that went wrong: plain values, for ``gossamer doctor``."""

    async def stop(self) -> None:
        """The node has stopped."""


@runtime_checkable
class HasRound(Protocol):
    """A ``Discovery`` whose first answers may be late. The search of a new node waits for them."""

    def round_left_s(self) -> float:
        """For how long an answer to its first questions may still come. It is 0 once that round is over."""


Put = tuple[str, bytes, bytes]  # table, key, value
Cut = tuple[str, bytes, bytes]  # table, first key, key after the last


class Records(Protocol):
    """Tables of records, ordered by key, to be read. Values come back as they were put or not at all: what fails its
    checksum is left out of ``scan``, reported by ``Storage.damaged`` and never served. Raises ``StorageFault``."""

    def get(self, table: str, key: bytes) -> bytes | None: ...

    def scan(self, table: str, first: bytes, after: bytes | None = None) -> Iterable[tuple[bytes, bytes]]:
        """Records with ``first <= key < after``, in order of their keys; lazily, so a caller may stop early."""


class Storage(Records, Protocol):
    """Records that can be written. ``commit`` is all or nothing, and durable when it returns. Raises ``StorageFault``,
    after which nothing of the batch is there. ``get`` may be called on any thread. Scan it on the loop; elsewhere what
    ``reader`` gives."""

    def commit(self, puts: Sequence[Put], cuts: Sequence[Cut] = ()) -> None:
        """First the cuts, then the puts. Blocks: call it through ``Env.offload``, on ``Thread.DISK``. One at a time."""

    def reader(self) -> AbstractContextManager[Records]:
        """The same records, for offloaded work that reads a great deal of them."""

    def damaged(self) -> Sequence[tuple[str, bytes]]:
        """Table and key of every record found broken so far, and not replaced or removed since."""

    def close(self) -> None: ...


class StorageFault(MeshError):
    """Reading from or writing to disk failed: the disk is full, read-only or damaged.

    A failed write stored nothing of its batch. Later writes may succeed.
    """


class StorageInUse(StorageFault):
    """Another node is using this data directory. Nothing was opened."""


class Thread(enum.Enum):
    """Where offloaded work is done: one after the other on each, so that nothing short waits for something long."""

    DISK = "disk"  # commits and nothing else: every ``flush`` waits for them
    SHORT = "short"  # milliseconds: signatures
    LONG = "long"  # perhaps seconds: what is as slow as a space is large


Elsewhere = Literal["", "thread", "loop", "closed loop", "process"]  # where a caller is that may not call


class Usage(NamedTuple):
    """The processor time and the resident memory of a process."""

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

    def offload(
        self, work: Callable[[], T], done: Callable[[T | BaseException], None], thread: Thread = Thread.SHORT
    ) -> None:
        """Run ``work`` on ``thread``, then call ``done`` on the event loop with its result or exception."""

    def compute(self, size: int, function: Callable[..., T], *arguments: Any) -> T:
        """Return ``function(*arguments)``, blocking until it is done. Call this from offloaded work.

        The function must be pure, and reads about ``size`` bytes. If that is large, it runs in a way that does not
        starve the event loop or the disk's thread.
        """

    def spawn(self, task: Coroutine[Any, Any, None], name: str) -> Timer:
        """Run the coroutine ``task`` in the background. ``cancel`` on the result stops it. Exceptions are reported."""

    def release(self, task: Any) -> None:
        """Detach an asyncio task that waits for the node to stop.

        If ``spawn`` started it, it is no longer cancelled or awaited.
        """

    async def sleep(self, seconds: float) -> None: ...

    async def close(self) -> None:
        """Release sockets and threads. The code that created the environment calls this after the node has stopped."""
