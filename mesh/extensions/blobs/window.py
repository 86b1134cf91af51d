"""Flow control for the parts of blobs: how many are in flight between this node and one keeper.

A long link needs many parts in flight to stay busy. On a slow link, the same number would wait behind each other until
their requests time out. So the window follows the time that answers take, and all transfers share it.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.extensions.blobs.batcher import PATIENCE_S, Outcome
from gossamer.mesh.extensions.blobs.chunks import SMALL_BYTES
from gossamer.mesh.extensions.blobs.wire import KeeperRequest
from gossamer.mesh.extensions.storage.batcher import ANSWERED_S, CONGESTED_S
from gossamer.transport.identity import NodeId
from gossamer.transport.tasks import resolve_if_pending, start_later


@dataclass(frozen=True, slots=True, kw_only=True)
class WindowLimits:
    """A window begins with ``parts_first``, and grows to ``parts_max`` while answers take less than ``delay_s``."""

    parts_first: int
    parts_max: int
    delay_s: float


# Other requests wait behind the parts that are sent, and must not take the keeper for a slow one.
SENDING = WindowLimits(parts_first=1, parts_max=16, delay_s=0.4 * PATIENCE_S)
READING = WindowLimits(parts_first=8, parts_max=64, delay_s=ANSWERED_S / 4)
# A relay forwards only whole parts. With one in flight, each of its two links would be idle for half of the time.
RELAYED_BYTES_MIN = 288 << 10  # two full parts exceed it


@dataclass(slots=True)
class _Window:
    """The parts for one keeper. Each transfer limits how many of its own are ``waiting``."""

    size: float
    in_flight: int = 0
    is_starting: bool = False  # the task of a relayed part has not run yet
    bytes_in_flight: int = 0
    bytes_min: int = 0  # below it, a part is sent whatever the ``size``
    waiting: deque[tuple[KeeperRequest, int, asyncio.Future[Outcome]]] = field(default_factory=deque)

    @property
    def is_open(self) -> bool:
        return not self.is_starting and (self.in_flight < self.size or self.bytes_in_flight < self.bytes_min)


class Windows:
    """One window for each keeper with parts in flight. An idle one is dropped, since its link may change."""

    def __init__(
        self,
        ask: Callable[[NodeId, KeeperRequest], Awaitable[Outcome]],
        limits: WindowLimits,
        is_linked: Callable[[NodeId], bool],
    ) -> None:
        self._ask = ask
        self._limits = limits
        self._is_linked = is_linked
        self._windows: dict[NodeId, _Window] = {}

    def ask(self, member: NodeId, request: KeeperRequest, part_bytes: int) -> asyncio.Future[Outcome]:
        """Send ``request`` after the earlier ones, once the window allows it. Cancel the result to withdraw it."""
        outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        # Parts that wait at a relay cannot be withdrawn, and delay all other traffic of their receiver.
        parts_first = self._limits.parts_first if self._is_linked(member) else 1
        window = self._windows.setdefault(member, _Window(parts_first))
        window.waiting.append((request, max(part_bytes, SMALL_BYTES), outcome))
        self._fill(member, window)
        return outcome

    def _fill(self, member: NodeId, window: _Window) -> None:
        while window.waiting and window.is_open:
            request, part_bytes, outcome = window.waiting.popleft()
            if not outcome.done():
                window.in_flight += 1
                window.bytes_in_flight += part_bytes
                # A keeper refuses a part that overtakes another, and on a slow path that doubles the transfer.
                window.is_starting = not self._is_linked(member)
                sending = start_later(self._request(member, window, request, window.in_flight), "part of a blob")
                sending.add_done_callback(partial(self._on_done, member, window, part_bytes, outcome))
        if not window.in_flight:
            del self._windows[member]

    async def _request(self, member: NodeId, window: _Window, request: KeeperRequest, position: int) -> Outcome:
        """Send one request. ``position`` counts the parts in flight, including this one."""
        if window.is_starting:
            window.is_starting = False
            self._fill(member, window)
        loop = asyncio.get_running_loop()
        began = loop.time()
        answer = await self._ask(member, request)
        took_s = max(loop.time() - began, 1e-6)
        fitting = position * self._limits.delay_s / took_s  # the parts that this rate delivers in time
        is_in_time = not isinstance(answer, MeshError) and took_s < CONGESTED_S / 4
        window.bytes_min = RELAYED_BYTES_MIN if is_in_time and not self._is_linked(member) else 0
        if isinstance(answer, MeshError):
            window.size = 1
            # Otherwise each of them would wait for a timeout of its own, one after the other.
            for _, _, outcome in window.waiting:
                resolve_if_pending(outcome, answer)
        elif took_s > self._limits.delay_s:
            window.size = max(1, min(window.size, fitting))
        elif fitting > window.size:
            window.size = min(window.size + 1, fitting, self._limits.parts_max)
        return answer

    def _on_done(
        self,
        member: NodeId,
        window: _Window,
        part_bytes: int,
        outcome: asyncio.Future[Outcome],
        sending: asyncio.Task[Outcome],
    ) -> None:
        window.in_flight -= 1
        window.bytes_in_flight -= part_bytes
        if sending.cancelled():  # perhaps before it ran
            window.is_starting = False
        if sending.cancelled() or outcome.done():
            outcome.cancel()
        elif (error := sending.exception()) is not None:
            outcome.set_exception(error)
        else:
            outcome.set_result(sending.result())
        self._fill(member, window)
