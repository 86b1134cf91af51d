"""Guesses whether the methods of ``agent.node`` should block in the thread of a plain function.

In 0.2 a plain function passed ``agent.node.request(…)`` to the loop. Since 0.3 the same expression blocks, and gives
the result. Both kinds of program have to work, and only the calling code shows which one is meant.
"""

from __future__ import annotations

import sys
from contextvars import ContextVar

# Each call has a proxy of its own, so a function that inherits this context is not affected.
_ALWAYS_BLOCKING: ContextVar[object] = ContextVar("gossamer.always_blocking", default=None)


def always_block(proxy: object) -> None:
    """Make no guess for the running function, whose blocking node is ``proxy``."""
    _ALWAYS_BLOCKING.set(proxy)


def expects_coroutines(proxy: object) -> bool:
    """Whether the code that reads ``agent.node`` passes coroutines to a loop. Only that property may call this."""
    if proxy is _ALWAYS_BLOCKING.get():
        return False
    reader = sys._getframe(2)
    return "run_coroutine_threadsafe" in reader.f_code.co_names
