"""Calls the extensions of a node. One that fails or hangs during a stop does not hold up the others."""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Callable, Coroutine
from typing import Any

from mesh.core.extension import Context, Extension

log = logging.getLogger("gossamer.node")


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
        log.error("%s was cancelled after %g s; shutdown continues", name, within_s)
    elif task.cancelled() or task.exception() is not None:
        error = None if task.cancelled() else task.exception()
        log.error("%s failed; shutdown continues", name, exc_info=error)


def has_data(extension: Extension) -> bool:
    try:
        return extension.has_data
    except Exception:
        log.exception("%s.has_data failed; shutdown continues", type(extension).__name__)
        return True


def open_extension(extension: Extension, context: Context) -> None:
    Extension.open(extension, context)  # in case the subclass does not call ``super().open``
    extension.open(context)


def close_extension(extension: Extension) -> None:
    try:
        extension.close()
    except Exception:
        log.exception("%s.close failed; shutdown continues", type(extension).__name__)
    Extension.close(extension)
