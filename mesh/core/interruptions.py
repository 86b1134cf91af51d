"""Acquires and releases resources in the blocking API, so that a signal such as Ctrl-C cannot leak them.

The exception of a signal handler is raised in the waiting thread, also when the call on the loop has just succeeded
or has not begun. ``do`` runs a function on that loop, and waits for its result.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from gossamer.mesh.base.errors import Closed


def take[T](
    do: Callable[..., Any], acquire: Callable[[], Awaitable[T]], release: Callable[[T], Awaitable[object]]
) -> Any:
    """Return the result of ``acquire``. If the caller is interrupted, pass that result to ``release`` instead."""
    results: list[T] = []

    async def run() -> T:
        results.append(await acquire())
        return results[0]

    async def undo() -> None:
        if results:
            await asyncio.shield(release(results[0]))

    try:
        return do(run)
    except BaseException:
        # The cancel of the call reaches the loop before this, so the call has its result by now or will have none.
        with suppress(Closed):
            do(undo)
        raise


def give_back(do: Callable[..., Any], release: Callable[[], Awaitable[object]]) -> Any:
    """Return the result of ``release``, which begins even if the caller is interrupted."""
    has_begun = False

    async def run() -> object:
        nonlocal has_begun
        if has_begun:
            return None
        has_begun = True
        return await release()

    try:
        return do(run)
    finally:
        if not has_begun:
            with suppress(Closed):
                do(run)
