"""Moves the tasks, blobs, partial spaces, quotas and archive of a stopping node to other members.

All kinds of data move at the same time, until the same deadline. The node then logs one warning for what is left.
"""

import asyncio
import inspect
import logging
from collections.abc import Callable, Coroutine
from contextlib import suppress
from math import inf
from typing import Any, NamedTuple, Protocol

from gossamer.mesh.base.callbacks import log
from gossamer.mesh.core.extension import Context, Extension

# The hand-over gives up only after this many rounds without progress. One lost request can make a single round last
# longer than ``patience_s``.
IDLE_ROUNDS_MIN = 3

node_logger = logging.getLogger("gossamer.node")


class Round(NamedTuple):
    """The outcome of one ``Share.move``."""

    left: int  # items that need another round; 0 also if no member could take them
    pause_s: float = 0.0  # before that round
    has_progressed: bool = False  # the round counts as progress even if ``left`` has not fallen


class Share(Protocol):
    """One kind of data that a stopping node has to move, such as its blobs."""

    async def move(self) -> Round:
        """Try once to move what is left. It is cancelled at the deadline."""

    def left_behind(self) -> list[str]:
        """Return what no member has taken and what becomes of it, as clauses of the warning."""


async def hand_over(context: Context, share: Share, deadline: float, *, patience_s: float = inf) -> None:
    """Move ``share`` until nothing is left, until ``deadline``, or until nothing has moved for ``patience_s``."""
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(deadline - context.clock()):
                await _move_all(context, share, patience_s)
    finally:
        context.left_behind.extend(share.left_behind())


async def _move_all(context: Context, share: Share, patience_s: float) -> None:
    fewest_left = inf
    progress_at = context.clock()
    idle_rounds = 0
    while (outcome := await share.move()).left:
        if outcome.has_progressed or outcome.left < fewest_left:
            fewest_left = outcome.left
            progress_at = context.clock()
            idle_rounds = 0
        else:
            idle_rounds += 1
        if idle_rounds >= IDLE_ROUNDS_MIN and context.clock() - progress_at >= patience_s:
            return
        await asyncio.sleep(outcome.pause_s)


def report(left_behind: list[str]) -> None:
    """Log the one warning of a node that has stopped."""
    if left_behind:
        log.warning("this node stops, and %s", ". Also, ".join(left_behind))


def fate(context: Context) -> str:
    """Return what becomes of items that no member has taken."""
    if context.peers[context.id].has_disk:
        return "they stay on its disk until it starts again"
    return "it has no disk, so they may be lost"


async def run_phase(
    extension: Extension, phase: Callable[[float], Coroutine[Any, Any, None]], argument: float, within_s: float
) -> None:
    """Run one phase of a stop. An extension that fails or hangs in it is logged, and does not hold up the others."""

    async def run() -> None:
        result = phase(argument)
        if inspect.isawaitable(result):  # a phase with nothing to await may be a plain function
            await result

    name = f"{type(extension).__name__}.{phase.__name__}"
    task = asyncio.ensure_future(run())
    try:
        await asyncio.wait([task], timeout=within_s)
    finally:
        is_late = task.cancel()  # it is not awaited again, since it may ignore this
    if is_late:
        node_logger.error("%s was cancelled after %g s; shutdown continues", name, within_s)
    elif task.cancelled() or task.exception() is not None:
        error = None if task.cancelled() else task.exception()
        node_logger.error("%s failed; shutdown continues", name, exc_info=error)


def has_data(extension: Extension) -> bool:
    try:
        return extension.has_data
    except Exception:
        node_logger.exception("%s.has_data failed; shutdown continues", type(extension).__name__)
        return True
