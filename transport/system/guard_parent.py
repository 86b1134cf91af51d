"""Starts the watchdog process (``guard.py``), and receives the signals for its command. This works only on Unix."""

import os
import signal
import sys
from collections.abc import Iterable, Mapping

from gossamer.transport.system import guard

PASSED_ON = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2)
SI_KERNEL = 0x80  # Linux: no process has sent the signal


class BlockedSignals:
    """Blocks signals so that ``wait`` receives them. Create it before any thread, since threads inherit the mask."""

    def __init__(self) -> None:
        # A signal that is ignored, as under nohup, stays ignored.
        self._signals = {number for number in PASSED_ON if signal.getsignal(number) is not signal.SIG_IGN}
        signal.pthread_sigmask(signal.SIG_BLOCK, self._signals)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # while it is ignored, the system discards exit codes

    def wait(self) -> tuple[int, bool]:
        """The next signal, and whether a terminal has sent it to the command too."""
        if sys.platform == "linux":
            info = signal.sigwaitinfo(self._signals)
            number = info.si_signo
            is_typed = info.si_code == SI_KERNEL
        else:
            number = signal.sigwait(self._signals)
            is_typed = os.isatty(0)
        return number, is_typed and number in (signal.SIGINT, signal.SIGQUIT)


def start_guard(arguments: Iterable[str], environment: Mapping[str, str]) -> int:
    """Start a guard, and return its process id."""
    return os.posix_spawn(sys.executable, [sys.executable, "-I", "-S", guard.__file__, *arguments], environment)


def wait_for_guard(pid: int) -> int:
    """Wait for a guard. Return its exit code, or the negated number of the signal that killed it."""
    _, status = os.waitpid(pid, 0)
    return os.waitstatus_to_exitcode(status)
