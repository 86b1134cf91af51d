"""What the locks and keys of one node or client share."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING, Any

from mesh.base.blocks import Block, open_blocks
from mesh.base.errors import MeshError
from mesh.extensions.consensus.base.backend import Backend
from mesh.extensions.consensus.recipes.evictions import EvictionWatch
from mesh.protocol.facts import Fact

if TYPE_CHECKING:
    from mesh.extensions.consensus.recipes.lease import Claim

CLOSE_S = 2.0  # how long a stop waits for releases; leases that are left expire


@dataclass(eq=False, kw_only=True)
class Service:
    """Lives as long as one run of a node, or one connection of a client. ``name`` is shown as the holder of its locks.
    ``clock`` is monotonic, in seconds."""

    backend: Backend
    name: str
    clock: Callable[[], float]
    rng: Random
    spawn: Callable[[Coroutine[Any, Any, None], str], Any]
    emit: Callable[[Fact], None]
    skipped_s: Callable[[], float] = lambda: 0.0  # idle time that a simulator has skipped
    is_cut_off: Callable[[MeshError], bool] = lambda error: False  # whether an error means that a client has no member
    is_open: bool = True
    claims: dict[Claim, None] = field(default_factory=dict)  # until their release
    finishing: set[Block] | None = None  # the blocks for which a stop waits
    on_close: dict[Callable[[], None], None] = field(default_factory=dict)  # of each watch that is in use
    releases: dict[asyncio.Event, None] = field(default_factory=dict)  # each is set at its end
    watches_starting: dict[asyncio.Event, None] = field(default_factory=dict)  # the same
    unreleased: dict[int, Fact] = field(default_factory=dict)  # by lease: what a stop has to report

    def __post_init__(self) -> None:
        self.evictions = EvictionWatch(self.backend, self.spawn)

    def lease_clock(self) -> float:
        """``clock`` without skipped time, in which leases are not renewed and do not age."""
        return self.clock() - self.skipped_s()

    def admits(self, blocks: tuple[Block, ...]) -> bool:
        """Whether a caller inside ``blocks`` may have a lock. A block that is finishing may need further ones."""
        return self.is_open and (self.finishing is None or not self.finishing.isdisjoint(blocks))

    async def finish_blocks(self, timeout_s: float) -> None:
        """Wait for the blocks of locks, except those around the caller. All other leases end at once."""
        own = open_blocks()
        holders = [claim for claim in self.claims if claim.delays_stop]
        self.finishing = {claim.block for claim in holders}
        for claim in [*self.claims]:
            if not self.admits(claim.blocks):
                claim.on_stop()
        await wait_for_all({claim.ended: None for claim in holders if claim.block not in own}, timeout_s)

    def end(self) -> None:
        """Mark all leases as lost, begin to release them, and end all watches."""
        self.is_open = False
        for claim in [*self.claims]:
            claim.on_stop()
        for each in [*self.on_close]:
            each()

    async def close(self) -> None:
        """The same, and wait for the releases. Each that fails is reported."""
        self.end()
        await wait_for_all(self.releases, CLOSE_S)
        while self.unreleased:
            self.emit(self.unreleased.popitem()[1])


async def wait_for_all(events: dict[asyncio.Event, None], timeout_s: float) -> None:
    """Return when those that are there now are set, or after ``timeout_s``."""
    try:
        async with asyncio.timeout(timeout_s):
            for each in [*events]:
                await each.wait()
    except TimeoutError:
        return
