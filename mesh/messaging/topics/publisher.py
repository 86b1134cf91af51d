"""Collects published messages for a moment, and signs them together."""

import asyncio
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import accumulate
from typing import Literal, Protocol

from gossamer.mesh.base.errors import Closed, PublishFull
from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.transport.base import MILLISECOND, Env, Lane, Timer
from gossamer.transport.frame import GENESIS, KIND_TOPIC, SignedFrame, seal
from gossamer.transport.identity import Identity, Mesh, NodeId
from gossamer.transport.tasks import resolve_if_pending

ITEM_EXTRA = 64  # bytes of memory a waiting item costs beside its own
STAMP_BITS = 16  # bits of a timestamp below its milliseconds, as in spaces

OnFull = Literal["wait", "error", "drop_oldest"]
ON_FULL = ("wait", "error", "drop_oldest")


class Outlet(Protocol):
    """A destination of frames, whose queue sets the pace of the publisher."""

    @property
    def peer(self) -> NodeId: ...

    def queued(self, lane: Lane) -> int: ...


class Publisher:
    """Batches the items of one log into signed frames. A frame is closed when it is full, or when it is due.

    A single message is due in the next turn of the loop. After a frame, the next one waits for ``linger_ms``. A message
    in the second half of that time does not wait, because loops round timers up to whole milliseconds. An urgent
    message is always due in the next turn. Signing it inside its call was slower, since a burst then costs a signature
    and a verification for each message.

    No frame is closed while a neighbour's lane holds more than ``lane_bytes``, so frames get larger under load. Beyond
    ``pending_bytes_max``, the caller waits, fails or drops the oldest item. A neighbour that stays behind for
    ``lane_patience_ms`` while another keeps up is no longer waited for, and has to fetch what it has missed. So the
    fastest neighbour sets the pace.
    """

    def __init__(
        self, env: Env, identity: Identity, mesh: Mesh, config: MessagingConfig, *, stream: str, log: bytes,
        outlets: Callable[[], Iterable[Outlet]], route: Callable[[list[bytes], int], int],
        sealed: Callable[[SignedFrame], None], drop: Callable[[DropReason, int], None],
    ) -> None:  # fmt: skip
        self._env = env
        self._identity = identity
        self._mesh = mesh
        self._config = config
        self._stream = stream
        self._outlets = outlets
        self._route = route  # gives the low bits of a frame's stamp, from its items and its first sequence
        self._sealed = sealed  # receives each signed frame
        self._drop = drop
        self.log = log  # its id
        self._next = 1  # the sequence of the next message
        self._previous = GENESIS  # the digest of the last frame
        self.published = 0  # messages that were signed
        self._items: list[bytes] = []
        self._bytes = 0
        self._linger_ns = int(config.linger_ms * MILLISECOND)
        self._items_max = config.seal_items
        self._seal_bytes = config.seal_bytes
        self._lane_bytes = config.lane_bytes
        self._pending_max = config.pending_bytes_max
        self._patience_ns = int(config.lane_patience_ms * MILLISECOND)
        self._closed_ns = -self._linger_ns  # when the last frame was closed
        self._is_urgent = False
        self._timer: Timer | None = None
        self._behind: dict[NodeId, int] = {}  # neighbours whose lane is full, and since when
        self._waiting: deque[asyncio.Future[None]] = deque()  # callers that wait for space
        self.is_closed = False

    @property
    def pending(self) -> int:
        """The number of messages that are queued and not signed yet."""
        return len(self._items)

    @property
    def last(self) -> int:
        """The sequence of the last message that was queued, or will be its sequence once it is signed."""
        return self._next - 1 + len(self._items)

    def fill(self) -> tuple[int, int]:
        """The bytes that wait to be signed, and their limit."""
        return self._bytes, self._pending_max

    async def publish(self, item: bytes, on_full: OnFull, urgent: bool) -> None:
        """Queue ``item``. ``PublishFull`` and ``Closed`` mean that it was not queued."""
        size = len(item) + ITEM_EXTRA
        items = self._items
        while self._bytes + size > self._pending_max and items:
            if on_full == "error":
                await self._env.sleep(0)  # a caller that retries in a loop must not starve the sending of frames
                raise PublishFull(self._bytes, self._pending_max)
            if on_full == "drop_oldest":
                self._bytes -= len(self._items.pop(0)) + ITEM_EXTRA  # cheap: the list has a few thousand items
                self._drop(DropReason.PUBLISHED_TOO_FAST, 1)
                continue
            space: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiting.append(space)
            await space
        if self.is_closed:
            raise Closed("node.publish()")
        items.append(item)
        self._bytes += size
        is_first = urgent and not self._is_urgent
        if is_first:
            self._is_urgent = True
        count = len(items)
        if count >= self._items_max or self._bytes - ITEM_EXTRA * count >= self._seal_bytes:
            self._close_frames()
            await self._env.sleep(0)  # a loop that only publishes must not starve those that send
        elif self._timer is None or is_first:
            if self._timer is not None:
                self._timer.cancel()
            now = self._env.mono()
            at = now if urgent or self._has_lingered(now) else self._closed_ns + self._linger_ns
            self._timer = self._env.call_at(at, self._on_time)

    async def require_space(self, items: list[bytes], envelope_bytes: int) -> None:
        """Raise ``PublishFull`` unless the queue has space for all ``items``, or ``ValueError`` if it never will."""
        size = sum(map(len, items)) + (envelope_bytes + ITEM_EXTRA) * len(items)
        if size > self._pending_max:
            raise ValueError(
                f"these messages need {size} bytes, and the queue holds {self._pending_max}; none was published. "
                "Publish fewer at once, or with on_full='wait'"
            )
        if self._bytes + size > self._pending_max:
            await self._env.sleep(0)
            raise PublishFull(self._bytes, self._pending_max)

    def batches(self, items: list[bytes]) -> Iterator[list[bytes]]:
        """Divide ``items`` into lists that each just fill a frame."""
        taken = 0
        while taken < len(items):
            batch = items[taken : taken + self._items_max]
            del batch[_fitting(batch, self._seal_bytes) + 1 :]
            taken += len(batch)
            yield batch

    async def publish_batch(self, batch: list[bytes], on_full: OnFull, urgent: bool) -> None:
        """Queue one of ``batches``, as ``publish`` would item by item."""
        size = sum(map(len, batch)) + ITEM_EXTRA * len(batch)
        if self._bytes + size <= self._pending_max and not self.is_closed:
            # The items join the queue in one step. ``publish`` takes the last one, and decides for all.
            self._items += batch[:-1]
            self._bytes += size - len(batch[-1]) - ITEM_EXTRA
            batch = batch[-1:]
        for item in batch:
            await self.publish(item, on_full, urgent)

    def renew(self, log: bytes) -> None:
        """Continue in the new log with the id ``log``, from the next frame on."""
        self.log = log
        self._next = 1
        self._previous = GENESIS

    def finish(self) -> None:
        """Sign the queued items even if the lanes are full, and accept no further ones."""
        while self._items:
            self._close_one()
        self.is_closed = True
        if self._timer is not None:
            self._timer.cancel()
        self._wake_callers()

    # -- inside ------------------------------------------------------------------------------------------------------

    def _on_time(self) -> None:
        self._timer = None
        self._close_frames()

    def _close_frames(self) -> None:
        """Close the frames that are due while the lanes have space, and set a timer for the rest."""
        now = self._env.mono()
        while self._items and self._is_due(now) and self._may_send(now):
            self._close_one()
            self._closed_ns = now
        self._is_urgent &= bool(self._items)
        if self._items and self._timer is None and not self.is_closed:
            self._timer = self._env.call_at(now + self._linger_ns, self._on_time)
        if self._waiting and self._bytes * 2 <= self._pending_max:
            self._wake_callers()

    def _is_due(self, now: int) -> bool:
        count = len(self._items)
        full = count >= self._items_max or self._bytes - ITEM_EXTRA * count >= self._seal_bytes
        return full or self._is_urgent or self._has_lingered(now)

    def _has_lingered(self, now: int) -> bool:
        """Whether enough time has passed since the last frame."""
        return (now - self._closed_ns) * 2 >= self._linger_ns

    def _may_send(self, now: int) -> bool:
        """Whether some outlet has space and none has to be waited for. Also records which outlets are behind."""
        limit = self._lane_bytes
        behind = self._behind
        links = 0
        full = 0
        awaited = 0
        self._behind = {}
        for outlet in self._outlets():
            links += 1
            queued = outlet.queued(Lane.BROADCAST)
            since = behind.get(outlet.peer)
            is_laggard = since is not None and now - since > self._patience_ns
            if queued > limit or (is_laggard and queued * 2 > limit):
                full += 1
                awaited += not is_laggard
                self._behind[outlet.peer] = now if since is None else since
        return not awaited and (full < links or not links)

    def _close_one(self) -> None:
        items = self._items[: self._items_max]
        del items[max(1, _fitting(items, self._seal_bytes)) :]
        size = sum(map(len, items))
        del self._items[: len(items)]
        self._bytes -= size + ITEM_EXTRA * len(items)
        stamp = max(0, self._env.now() // MILLISECOND) << STAMP_BITS | self._route(items, self._next)
        frame = seal(
            self._identity, self._mesh, kind=KIND_TOPIC, stream=self._stream, log=self.log, first=self._next,
            count=len(items), hlc=stamp, previous=self._previous, items=items,
        )  # fmt: skip
        self._next += len(items)
        self.published += len(items)
        self._previous = frame.digest
        self._sealed(frame)

    def _wake_callers(self) -> None:
        waiting = self._waiting
        self._waiting = deque()
        for space in waiting:
            resolve_if_pending(space)


def _fitting(items: list[bytes], bytes_max: int) -> int:
    """Return how many of the first ``items`` fit into ``bytes_max``."""
    return bisect_right([*accumulate(map(len, items))], bytes_max)
