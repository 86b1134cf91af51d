"""Collects published messages for a moment, and signs them together."""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable
from itertools import accumulate
from typing import Literal, Protocol

from mesh.base.errors import Closed, PublishFull
from mesh.messaging.config import MessagingConfig
from mesh.protocol.reasons import DropReason
from mesh.transport.base import MILLISECOND, Env, Lane, Timer
from mesh.transport.frame import GENESIS, KIND_TOPIC, SignedFrame, seal
from mesh.transport.identity import LOG_BYTES, Identity, Mesh, NodeId

ITEM_EXTRA = 64  # bytes of memory a waiting item costs beside its own
STAMP_BITS = 16  # of a stamp below its milliseconds, as spaces have it

OnFull = Literal["wait", "error", "drop_oldest"]
ON_FULL = ("wait", "error", "drop_oldest")


class Outlet(Protocol):
    """What the publisher asks of a link: who is there, and how much waits for it."""

    @property
    def peer(self) -> NodeId: ...

    def queued(self, lane: Lane) -> int: ...


class Publisher:
    """Items of one log, closed into a frame when 1,024 are there, or 64 KiB, or it is time.

    A lone message goes with the loop's next turn; after a frame the next one waits until 1 ms has passed. What comes in
    the second half of that millisecond waits no more: loops tick in milliseconds, so it would wait for a whole one. An
    urgent one always goes with the next turn, and all that waits with it: never for the clock, yet a burst costs one
    signature, frame and check (each at once, within its call, was slower: it takes its readers as long as a burst).

    While a neighbour's lane holds ``lane_bytes`` nothing is closed, so frames grow instead of getting more, and what
    waits here is bounded: past ``pending_bytes_max`` a caller waits, fails or drops the oldest, as it chose. A
    neighbour that stays behind for ``lane_patience_ms`` while another keeps up is a laggard and no longer waited for:
    it will pull, and learn what it missed. So the fastest neighbour sets the pace, and a slow one costs 250 ms.
    """

    def __init__(
        self, env: Env, identity: Identity, mesh: Mesh, config: MessagingConfig, *, stream: str,
        outlets: Callable[[], Iterable[Outlet]], sealed: Callable[[SignedFrame], None],
        drop: Callable[[DropReason, int], None], prefix: bytes = b"",
    ) -> None:  # fmt: skip
        self.route: Callable[[list[bytes], int], int] = lambda items, first: 0  # gives the low bits of a frame's stamp
        self._env, self._identity, self._mesh, self._config = env, identity, mesh, config
        self._stream, self._outlets, self._sealed, self._drop = stream, outlets, sealed, drop
        self._prefix = prefix
        self.log = self._new_log()  # a stream without journal: a fresh one at each start
        self._next, self._previous = 1, GENESIS
        self.published = 0  # messages that were signed
        self._items: list[bytes] = []
        self._bytes = 0
        self._linger_ns = int(config.linger_ms * MILLISECOND)
        self._items_max, self._seal_bytes = config.seal_items, config.seal_bytes
        self._lane_bytes = config.lane_bytes
        self._pending_max = config.pending_bytes_max
        self._patience_ns = int(config.lane_patience_ms * MILLISECOND)
        self._closed_ns = -self._linger_ns  # when the last frame was closed
        self._is_urgent = False
        self._timer: Timer | None = None
        self._behind: dict[NodeId, int] = {}  # neighbours whose lane is full, and since when
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._is_closed = False

    @property
    def pending(self) -> int:
        """Messages taken and not yet signed."""
        return len(self._items)

    def fill(self) -> tuple[int, int]:
        """The bytes that wait to be signed, and their limit."""
        return self._bytes, self._pending_max

    async def publish(self, item: bytes, on_full: OnFull, urgent: bool) -> None:
        """Take ``item``. Raises ``PublishFull`` if asked to, and ``Closed`` when the node ends meanwhile: not taken."""
        size, items = len(item) + ITEM_EXTRA, self._items
        while self._bytes + size > self._pending_max and items:
            if on_full == "error":
                await self._env.sleep(0)  # so that a caller who tries again and again lets the frames go
                raise PublishFull(self._bytes, self._pending_max)
            if on_full == "drop_oldest":
                self._bytes -= len(self._items.pop(0)) + ITEM_EXTRA  # of some thousands: a short move
                self._drop(DropReason.PUBLISHED_TOO_FAST, 1)
                continue
            room: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiting.append(room)
            await room
        if self._is_closed:
            raise Closed("node.publish()")
        items.append(item)
        self._bytes += size
        if is_first := urgent and not self._is_urgent:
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

    async def publish_many(self, items: list[bytes], on_full: OnFull, urgent: bool) -> None:
        """Take ``items`` as ``publish`` would one by one, except that ``PublishFull`` means that none was taken."""
        if on_full == "error":
            size = sum(map(len, items)) + ITEM_EXTRA * len(items)
            if size > self._pending_max:
                raise ValueError(
                    f"these messages need {size} bytes, and the queue holds {self._pending_max}; none was published. "
                    "Publish fewer at once, or with on_full='wait'"
                )
            if self._bytes + size > self._pending_max:
                await self._env.sleep(0)
                raise PublishFull(self._bytes, self._pending_max)
            on_full = "wait"  # for the space that another task takes meanwhile
        taken = 0
        while taken < len(items):
            # Up to a frame of items joins the queue in one step. ``publish`` takes the last one, and decides for all.
            run = items[taken : taken + self._items_max]
            del run[_fitting(run, self._seal_bytes) + 1 :]
            taken += len(run)
            size = sum(map(len, run)) + ITEM_EXTRA * len(run)
            if self._bytes + size <= self._pending_max and not self._is_closed:
                self._items += run[:-1]
                self._bytes += size - len(run[-1]) - ITEM_EXTRA
                del run[:-1]
            for item in run:
                await self.publish(item, on_full, urgent)

    def renew(self) -> None:
        """Go on in a new log, from the next frame on."""
        self.log = self._new_log()
        self._next, self._previous = 1, GENESIS

    def finish(self) -> None:
        """Sign what waits, whatever the lanes hold, and take nothing more."""
        while self._items:
            self._close_one()
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()
        self._let_in()

    # -- inside ------------------------------------------------------------------------------------------------------

    def _new_log(self) -> bytes:
        return self._prefix + self._env.entropy(LOG_BYTES)[len(self._prefix) :]

    def _on_time(self) -> None:
        self._timer = None
        self._close_frames()

    def _close_frames(self) -> None:
        """Close what is due, as far as the lanes take it, and look again later if something is left."""
        now = self._env.mono()
        while self._items and self._is_due(now) and self._is_open(now):
            self._close_one()
            self._closed_ns = now
        self._is_urgent &= bool(self._items)
        if self._items and self._timer is None and not self._is_closed:
            self._timer = self._env.call_at(now + self._linger_ns, self._on_time)
        if self._waiting and self._bytes * 2 <= self._pending_max:
            self._let_in()

    def _is_due(self, now: int) -> bool:
        count = len(self._items)
        full = count >= self._items_max or self._bytes - ITEM_EXTRA * count >= self._seal_bytes
        return full or self._is_urgent or self._has_lingered(now)

    def _has_lingered(self, now: int) -> bool:
        """Whether enough time has passed since the last frame."""
        return (now - self._closed_ns) * 2 >= self._linger_ns

    def _is_open(self, now: int) -> bool:
        """Whether somebody has room, and nobody is waited for; who came to be behind, and who no longer is."""
        limit, behind = self._lane_bytes, self._behind
        links = full = awaited = 0
        self._behind = {}
        for outlet in self._outlets():
            links += 1
            queued, since = outlet.queued(Lane.BROADCAST), behind.get(outlet.peer)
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
        stamp = max(0, self._env.now() // MILLISECOND) << STAMP_BITS | self.route(items, self._next)
        frame = seal(
            self._identity, self._mesh, kind=KIND_TOPIC, stream=self._stream, log=self.log, first=self._next,
            count=len(items), hlc=stamp, previous=self._previous, items=items,
        )  # fmt: skip
        self._next += len(items)
        self.published += len(items)
        self._previous = frame.digest
        self._sealed(frame)

    def _let_in(self) -> None:
        waiting, self._waiting = self._waiting, deque()
        for room in waiting:
            if not room.done():
                room.set_result(None)


def _fitting(items: list[bytes], bytes_max: int) -> int:
    """Return how many of the first ``items`` fit into ``bytes_max``."""
    return bisect_right([*accumulate(map(len, items))], bytes_max)
