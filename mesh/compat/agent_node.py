"""Guesses whether the methods of ``agent.node`` should block in the thread of a plain function.

In 0.2 a plain function passed ``agent.node.request(…)`` to the loop. Since 0.3 the same expression blocks, and gives
the result. Both kinds of program have to work, and only the calling code shows which one is meant.
"""

from __future__ import annotations

import sys


def expects_coroutines() -> bool:
    """Whether the code that reads ``agent.node`` passes coroutines to a loop. Only that property may call this."""
    reader = sys._getframe(2)
    return "run_coroutine_threadsafe" in reader.f_code.co_names
