"""What the parent of a ``guard`` needs of Unix: to start it, and to receive the signals for its command."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterable, Mapping

from . import guard

PASSED_ON = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2)
SI_KERNEL = 0x80  # Linux: no process has sent the signal


class BlockedSignals:
    """Create it before any thread starts, since threads inherit which signals are blocked."""

    def __init__(self) -> None:
        self._signals = {each for each in PASSED_ON if signal.getsignal(each) is not signal.SIG_IGN}  # as by nohup
        signal.pthread_sigmask(signal.SIG_BLOCK, self._signals)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # while it is ignored, the system discards exit codes

    def wait(self) -> tuple[int, bool]:
        """The next signal, and whether a terminal has sent it to the command too."""
        if sys.platform == "linux":
            info = signal.sigwaitinfo(self._signals)
            number, is_typed = info.si_signo, info.si_code == SI_KERNEL
        else:
            number, is_typed = signal.sigwait(self._signals), os.isatty(0)
        return number, is_typed and number in (signal.SIGINT, signal.SIGQUIT)


def start_guard(arguments: Iterable[str], environment: Mapping[str, str]) -> int:
    """Return the id of its process at once."""
    return os.posix_spawn(sys.executable, [sys.executable, "-I", "-S", guard.__file__, *arguments], environment)


def wait_for_guard(pid: int) -> int:
    """Its exit code, or minus the signal that has killed it."""
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
