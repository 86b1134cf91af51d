"""Runs the transfers of a folder push or pull concurrently, and those of small files in groups.

A message, a commit or a switch of threads costs more than the data of a small file, so a group shares them.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Collection, Coroutine, Iterable, Iterator, Sequence
from typing import Any, NamedTuple, TypeAlias

from gossamer.mesh.extensions.blobs.chunks import SMALL_BYTES
from gossamer.mesh.extensions.folders.tree import PIECE_BYTES, Piece
from gossamer.transport.tasks import start_later

RUNNING_LARGE_PIECES_MAX = 32  # each has requests of its own
RUNNING_BYTES_MAX = 12 << 20  # their data is in memory
RUNNING_SMALL_BYTES_MAX = 256 << 10  # small pieces have no other flow control
QUICK_S = 0.5  # after a group that took less, the next ones are larger
JOB_FILES_MAX = 64  # in one job on a thread, for which other work of the node waits

Group: TypeAlias = list[Piece]
type Transfer = Callable[[Group], Coroutine[Any, Any, None]]


class GroupLimits(NamedTuple):
    pieces_max: int
    bytes_max: int


# A group travels in one message. On a slow link, larger ones would wait behind each other until they time out.
SLOW_LINK = GroupLimits(16, 80 << 10)  # 2.6 s at 256 kbit/s
FAST_LINK = GroupLimits(JOB_FILES_MAX, RUNNING_SMALL_BYTES_MAX // 2)
DISK = GroupLimits(JOB_FILES_MAX, PIECE_BYTES)


def size_of(pieces: Iterable[Piece]) -> int:
    return sum(piece.size for piece in pieces)


def progress(stage: str, done: int, total: int) -> dict[str, Any]:
    return {"event": "progress", "stage": stage, "done": done, "total": total}


def disk_groups(pieces: Iterable[Piece]) -> Iterator[Group]:
    """Yield the pieces that one job on a thread reads."""
    return _groups(pieces, DISK)


def _groups(pieces: Iterable[Piece], limits: GroupLimits) -> Iterator[Group]:
    """Yield runs of ``pieces`` within the limits. A larger piece is a group of its own."""
    group: Group = []
    size = 0
    for piece in pieces:
        if group and (len(group) == limits.pieces_max or size + piece.size > limits.bytes_max):
            yield group
            group = []
            size = 0
        group.append(piece)
        size += piece.size
    if group:
        yield group


async def run_all(stage: str, pieces: Sequence[Piece], transfer: Transfer) -> AsyncGenerator[dict[str, Any]]:
    """Call ``transfer`` for each group, and yield the progress in bytes. The first error cancels the others."""
    loop = asyncio.get_running_loop()
    limits = SLOW_LINK

    async def run(group: Group) -> None:
        nonlocal limits
        began = loop.time()
        await transfer(group)
        limits = FAST_LINK if loop.time() - began < QUICK_S else SLOW_LINK

    waiting = deque(pieces)
    running: dict[asyncio.Task[None], Group] = {}
    total = size_of(pieces)
    done = 0
    try:
        while waiting or running:
            while waiting:
                group = next(_groups(waiting, limits))
                if not _may_start(group, running.values(), limits):
                    break
                for _ in group:
                    waiting.popleft()
                running[start_later(run(group), "transfer of a folder")] = group
            await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
            for task in [task for task in running if task.done()]:
                done += size_of(running.pop(task))
                task.result()
            yield progress(stage, done, total)
    finally:
        _cancel(running)


async def run_each(group: Group, transfer: Callable[[Piece], Coroutine[Any, Any, None]]) -> None:
    """Transfer the pieces of a group separately and concurrently. The first error cancels the others."""
    tasks = [start_later(transfer(piece), "transfer of a piece") for piece in group]
    try:
        await asyncio.gather(*tasks)
    finally:
        _cancel(tasks)


def _may_start(group: Group, running: Collection[Group], limits: GroupLimits) -> bool:
    started = [piece.size for other in running for piece in other]
    if sum(started) >= RUNNING_BYTES_MAX:
        return False
    sizes = started + [piece.size for piece in group]
    if len(sizes) > 2 * limits.pieces_max:  # a second group runs while the first one waits
        return False
    # These bounds hold on every link, since a group may have been quick only because its data was local.
    small = [size for size in sizes if size <= SMALL_BYTES]
    return sum(small) <= RUNNING_SMALL_BYTES_MAX and len(sizes) - len(small) <= RUNNING_LARGE_PIECES_MAX


def _cancel(tasks: Iterable[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.cancel()
        # It may have failed, or still fail while it is being cancelled. asyncio would log that as never retrieved.
        task.add_done_callback(lambda ended: ended.cancelled() or ended.exception())
