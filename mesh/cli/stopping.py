"""How the process of a node is stopped: gracefully at the first signal, and at once at the second."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import Callable
from types import FrameType

from mesh.hosting import HAND_OVER_S

REPEAT_S = 0.25  # a signal this soon after the first is a copy: `timeout` and `uv run` pass on what the group also gets
CLOSE_S = 30.0  # for gateways, quota rights and the last writes to disk; a guess: together they wait at most 10 s


def stop_timeout_s(grace_s: float) -> float:
    """How long a graceful stop may take. A process that still runs after this time hangs."""
    return grace_s + HAND_OVER_S + CLOSE_S


def exit_at_once(number: int) -> None:
    """End this process as the signal ``number`` would. For the other members it is a crash."""
    os._exit(128 + number)


def handle_signals(stop: Callable[[], object], force: Callable[[int], object] = exit_at_once) -> None:
    """Call ``stop`` on the loop at Ctrl-C, SIGTERM or a closed terminal, and ``force`` at a second Ctrl-C or SIGTERM.

    ``force`` runs in the signal handler, so it also works while a step blocks the loop.
    """
    loop = asyncio.get_running_loop()
    first_at: float | None = None

    def handle(number: int, _: FrameType | None) -> None:
        nonlocal first_at
        if first_at is None:
            first_at = time.monotonic()
            loop.call_soon_threadsafe(stop)
        elif number != signal.SIGHUP and time.monotonic() - first_at > REPEAT_S:
            force(number)

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if number != signal.SIGHUP or signal.getsignal(number) is not signal.SIG_IGN:  # nohup
            loop.add_signal_handler(number, lambda: None)  # wakes an idle loop: Python runs `handle` only then
            signal.signal(number, handle)
