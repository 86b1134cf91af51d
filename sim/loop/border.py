"""Raises an error when code in a simulated world uses real threads or processes."""

from __future__ import annotations

import _thread
import asyncio
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable
from typing import Any, Final, NoReturn, TypeVar, TypeVarTuple

from sim.base.errors import NotSimulated

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

THREAD_S = 0.001  # what work that a program gives to a thread takes, in virtual time
_INSTEAD = "let the story put a stand-in in the place of what needs it"


class Border(asyncio.BaseEventLoop):
    """An event loop without its ways out. The run loop is its heir's."""

    def run_in_executor(self, executor: object, work: Callable[[*Ts], T], *args: *Ts) -> asyncio.Future[T]:
        """``asyncio.to_thread`` and its kin: a world has one thread, so the work is done between two steps, a little
        later."""
        done = self.create_future()

        def finish() -> None:
            if done.cancelled():
                return
            try:
                done.set_result(work(*args))
            except Exception as wrong:  # noqa: BLE001 - whoever waits gets it
                done.set_exception(wrong)

        self.call_later(THREAD_S, finish)
        return done


_LEAVES_THE_WORLD = {
    "set_default_executor": "threads", "shutdown_default_executor": "threads",
    "connect_read_pipe": "a pipe", "connect_write_pipe": "a pipe",
    "subprocess_shell": "a subprocess", "subprocess_exec": "a subprocess",
    "add_signal_handler": "a signal", "remove_signal_handler": "a signal",
}  # fmt: skip


def _refusal(method: str, what: str) -> Callable[..., NoReturn]:
    def refuse(self: Border, *args: object, **options: object) -> NoReturn:
        raise NotSimulated(f"loop.{method} needs {what}, and a world has none: {_INSTEAD}")

    refuse.__name__ = method
    return refuse


for _method, _what in _LEAVES_THE_WORLD.items():
    setattr(Border, _method, _refusal(_method, _what))


_OUT_OF_IT = f"leads out of the world: {_INSTEAD}"

_ONE_THREAD = f"a world has one thread: {_INSTEAD}, or import before it begins what starts one at its import"

WAYS_OUT: Final[tuple[tuple[Any, str, str], ...]] = (  # whose, which attribute, what to say; closed while a world runs
    (time, "sleep", "time.sleep stops the whole world: await asyncio.sleep"),
    (threading.Thread, "start", _ONE_THREAD),
    (_thread, "start_new_thread", _ONE_THREAD),
    (subprocess.Popen, "__init__", f"a subprocess {_OUT_OF_IT}"),
    (os, "system", f"a subprocess {_OUT_OF_IT}"),
    (os, "fork", f"a subprocess {_OUT_OF_IT}"),
    (signal, "signal", f"a real signal {_OUT_OF_IT}"),
)
