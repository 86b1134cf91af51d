"""How a long command stops. The first signal ends its search, and it saves what it has. A second Ctrl-C skips that."""

import signal
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import NoReturn

from gossamer.mesh.cli.output.printer import say
from gossamer.sim.base.interrupts import interrupt

_received: list[int] = []  # the signals since the command began


def _on_signal(number: int, _: object) -> None:
    if number == signal.SIGTERM and _received:
        return  # ``timeout`` sends it twice: to the command, and to its process group
    _received.append(number)
    interrupt()


@contextmanager
def stoppable() -> Iterator[None]:
    """Raise ``KeyboardInterrupt`` at Ctrl-C or SIGTERM. If the command does not catch it, say so and exit."""
    with ExitStack() as undo:
        undo.callback(_received.clear)
        if threading.current_thread() is threading.main_thread():
            for number in (signal.SIGINT, signal.SIGTERM):
                if signal.getsignal(number) is not signal.SIG_IGN:  # a shell's background job ignores Ctrl-C
                    undo.callback(signal.signal, number, signal.signal(number, _on_signal))
        try:
            yield
        except KeyboardInterrupt:
            say("interrupted", err=True)
            exit_as_interrupted()


def call_stoppably(command: list[str], environ: dict[str, str] | None) -> int:
    """Like ``subprocess.call``, but an interrupt leaves the child time to save its work."""
    with subprocess.Popen(command, env=environ) as child:
        try:
            return child.wait()
        except KeyboardInterrupt:
            child.terminate()  # a child that has got the same Ctrl-C ignores this
            child.wait()
            exit_as_interrupted()


def raise_if_repeated() -> None:
    """Call this before slow work. A second Ctrl-C may have been caught together with the first."""
    if _received.count(signal.SIGINT) > 1:
        raise KeyboardInterrupt


def exit_as_interrupted() -> NoReturn:
    """Exit with the code that shells use for the first signal."""
    raise SystemExit(128 + next(iter(_received), signal.SIGINT))
