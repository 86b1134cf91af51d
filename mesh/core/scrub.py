"""The scrub: reads all records, blocks and indexes of a node, so that damage is found while other copies still exist.

It runs slowly in the background, and at full speed for ``gossamer check``. It sends nothing unless data is lost.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Protocol, runtime_checkable

import msgspec

from gossamer.mesh.base.errors import MeshError, StorageFault
from gossamer.mesh.core.disk_reads import ASK_S, HEADS, Heads
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.core.handles import listed_spaces
from gossamer.mesh.state.replica.repair import losses
from gossamer.mesh.state.replica.repair.losses import LostData
from gossamer.transport.backoff import Backoff
from gossamer.transport.base import Thread, Timer
from gossamer.transport.identity import NodeId
from gossamer.transport.offload import offloaded
from gossamer.transport.upkeep import Upkeep

SCRUB_AFTER_S = 300.0  # the delay between the node's start and its first scrub
SCRUB_BYTES_PER_S = 1 << 20
STEP_BYTES = 256 << 10  # read between two pauses
REST_S = 3600.0  # the shortest time between two scrubs
REST_MULTIPLE = 10  # a large node rests this many times as long as its scrub took
INDEX_REST_MULTIPLE = 50  # the check of an index uses at most 2% of a core
ASK_AGAIN_S = (1.0, 60.0)  # between reviews while data is lost; the pause doubles
REPAIR_S = 5.0  # ``check`` waits this long for members to begin a repair
REPAIR_S_MAX = 600.0  # and this long for its end
POLL_S = 0.02

BROKEN_FILE = LostData("", "this node's database has corrupt pages", "restart the node, which saves what is intact")


@runtime_checkable
class CheckedFile(Protocol):
    """Storage that knows its damage only after reading it. ``SqliteStorage`` describes the methods."""

    @property
    def is_suspect(self) -> bool: ...

    def verify_pages(self) -> None: ...

    def verify_rows(self) -> Iterator[int]: ...


class ScrubExtension(Extension):
    """Runs the scrub, and reports lost data to ``node.explain()``, ``gossamer doctor`` and the web page."""

    is_idle = True

    def __init__(self) -> None:
        self.store_repairs: dict[str, Callable[[], Awaitable[None]]] = {}  # for the stores that other members have too

    def open(self, context: Context) -> None:
        super().open(context)
        self._runtime = context.node._running("a scrub")
        self._damage = self._runtime.spaces.damage
        storage = self._runtime.storage
        self._file = storage if isinstance(storage, CheckedFile) else None
        self._tasks: list[Timer] = []
        context.reports.explain.append(self._explain)

    def start(self) -> None:
        if self.context.node._data is not None:
            self._tasks.append(self.context.spawn(self._run(), "scrub"))
            self._tasks.append(self.context.spawn(self._follow_repairs(), "repair of lost data"))

    def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        super().close()

    # -- reporting -----------------------------------------------------------------------------------------------------

    def lost(self) -> list[LostData]:
        """The damage that is known, and neither repaired nor accepted."""
        self._damage.review()
        found = losses.describe(self._damage.losses, lambda space: space in listed_spaces(self._runtime))
        return [*found, BROKEN_FILE] if self._file is not None and self._file.is_suspect else found

    def may_lack(self, space: str, key: str | None = None) -> bool:
        """Whether ``space``, or its table ``key``, may have lost data."""
        self._damage.review()
        return losses.may_lack(self._damage.losses, space, key)

    def _explain(self) -> list[dict[str, Any]]:
        return [{"kind": "lost-data", **found._asdict()} for found in self.lost()]

    # -- verifying -----------------------------------------------------------------------------------------------------

    async def _run(self) -> None:
        rest_s = SCRUB_AFTER_S
        while True:
            with Upkeep():
                await asyncio.sleep(rest_s)
            total = 0
            async for size in self._read_all():
                total += size
                with Upkeep():
                    await asyncio.sleep(size / SCRUB_BYTES_PER_S)
            for replica in self._damage.replicas.values():
                replica.indexes.begin_check(INDEX_REST_MULTIPLE)
            rest_s = max(REST_S, REST_MULTIPLE * total / SCRUB_BYTES_PER_S)

    async def _read_all(self) -> AsyncIterator[int]:
        """Read all records and blocks, and start the repairs. Yields the bytes of each step."""
        if self._file is not None:
            steps = self._file.verify_rows()
            with suppress(StorageFault):  # a broken file is suspect now, and other faults show in all other reads too
                while (size := await offloaded(self.context._env, partial(next, steps, None), Thread.LONG)) is not None:
                    yield size
        size = 0
        for block_size in self._damage.read_blocks():
            size += block_size
            if size >= STEP_BYTES:
                yield size
                size = 0
        self._damage.repair()

    async def check(self, *, accepts: bool) -> list[LostData]:
        """Scrub at once, wait for the repairs, and return what is still lost. Raises ``StorageFault``."""
        if self._file is not None:
            await offloaded(self.context._env, self._file.verify_pages, Thread.LONG, to_end=True)
        async for _ in self._read_all():
            await asyncio.sleep(0)
        await self._wait_for_repairs()
        for store, repair in list(self.store_repairs.items()):
            if losses.is_store_damaged(self._damage.losses, store):
                await repair()
                await self.context.disk.flush()
        for replica in list(self._damage.replicas.values()):
            await replica.indexes.check()
        if accepts:
            self._damage.accept()
            await self.context.disk.flush()
        return self.lost()

    # -- repairs -------------------------------------------------------------------------------------------------------

    async def _wait_for_repairs(self) -> None:
        """Wait until nothing is lost, or no repair is under way."""
        clock = self.context.clock
        began = clock()
        active_at = began
        while clock() - began < REPAIR_S_MAX:
            await asyncio.sleep(POLL_S)
            await self._ask_witnesses()
            self._damage.review()
            lacks_data = any(loss.is_open and losses.space_of(place) for place, loss in self._damage.losses.items())
            is_fetching = self._runtime.stack.logs.asked or self._runtime.spaces.fetches.sources()
            if self._damage.is_repairing or (lacks_data and is_fetching):
                active_at = clock()
            elif not lacks_data or not self._runtime.spaces.quorum.present() or clock() - active_at >= REPAIR_S:
                return

    async def _follow_repairs(self) -> None:
        """While data is lost, keep the stored list current, since a backup reads only that."""
        backoff = Backoff(*ASK_AGAIN_S, self.context.rng("scrub"))
        while True:
            if not any(loss.is_open for loss in self._damage.losses.values()):
                self._damage.has_changed.clear()
                await self._damage.has_changed.wait()
                backoff.reset()
                continue
            with Upkeep():
                await asyncio.sleep(backoff.next_s())
            await self._ask_witnesses()
            self._damage.review()

    async def _ask_witnesses(self) -> None:
        """Clear the loss of a snapshot once this node has all that the older online members have of its space."""
        for replica, witnesses in self._damage.lost_bases():
            answers = [await self._heads_of(member, replica.title) for member in witnesses if self._is_present(member)]
            heads = [head for answer in answers for head in answer or ()]
            is_held = any(stream == replica.name for stream, _, _ in heads)
            if is_held and None not in answers and self._runtime.spaces.positions.has_heads(heads):
                self._damage.on_fetched(replica)

    def _is_present(self, member: NodeId) -> bool:
        return self._runtime.stack.is_present(member)

    async def _heads_of(self, member: NodeId, space: str) -> Heads | None:
        with suppress(MeshError, msgspec.ValidationError):
            heads: Heads = msgspec.convert(await self.context.request(member, HEADS, space, timeout=ASK_S), Heads)
            return heads
        return None
