"""Makes standard output and standard error behave alike on all systems, whether they are a terminal, pipe or file."""

import errno
import os
import select
import stat
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, TextIO

if sys.platform == "win32":
    import ctypes
    import msvcrt
    from ctypes.wintypes import DWORD

    from gossamer.transport.system import access_lists, win32

_VIRTUAL_TERMINAL_PROCESSING = 0x4
_PATH_CHARS_MAX = 32_768
_RELAY_VARIABLE = "_GOSSAMER_RELAYED_BY"  # the id of a parent process that prints its children's output on a terminal


def prepare_output(stream: Any) -> None:
    """Let ``stream`` take any character, and colours. On Windows, pipes and files get UTF-8 as elsewhere."""
    with suppress(AttributeError):
        if sys.platform == "win32" and not os.environ.get("PYTHONIOENCODING") and not stream.isatty():
            stream.reconfigure(encoding="utf-8")
        stream.reconfigure(errors="backslashreplace")
    if sys.platform == "win32":
        with suppress(AttributeError, OSError):  # it is no console
            handle = msvcrt.get_osfhandle(stream.fileno())
            mode = DWORD()
            win32.GetConsoleMode(handle, ctypes.byref(mode))
            win32.SetConsoleMode(handle, mode.value | _VIRTUAL_TERMINAL_PROCESSING)


def keeps_unicode(stream: TextIO) -> bool:
    """Whether UTF-8 arrives as it was written. PowerShell decodes it by the console's code page, also for ``>``."""
    return sys.platform != "win32" or stream.isatty()


def write_some(descriptor: int, data: bytes) -> int:
    """Wait until a part of ``data`` is written, and return its size. Raises ``OSError``."""
    if sys.platform == "win32":
        # For a console this is a writer of Unicode. ``os.write`` would go through its code page.
        with open(descriptor, "wb", buffering=0, closefd=False) as file:
            return file.write(data) or 0
    else:
        while True:
            try:
                return os.write(descriptor, data)
            except BlockingIOError:  # another process that shares this open file made it non-blocking
                select.select((), (descriptor,), ())


def is_same_output(one: int, other: int) -> bool:
    """Whether two descriptors are known to lead to the same place. Pipes and devices have no identity on Windows."""
    if sys.platform == "win32" and not stat.S_ISREG(os.fstat(one).st_mode):
        try:
            return os.get_terminal_size(one) == os.get_terminal_size(other)  # a process has one console
        except OSError, ValueError:
            return False
    return os.path.sameopenfile(one, other)


def is_closed_pipe(error: OSError) -> bool:
    """Whether a write has failed because its reader has ended. The C library of Windows reports that as EINVAL."""
    if sys.platform == "win32" and error.errno == errno.EINVAL:
        return error.filename is None and error.winerror is None
    return isinstance(error, BrokenPipeError)


def reaches_only_terminal(stream: TextIO) -> bool:
    """Whether ``stream`` is shown on a terminal, and is not also a log. Only then may it carry a token."""
    try:
        status = os.fstat(stream.fileno())
    except OSError, ValueError:
        return False
    if os.environ.get(_RELAY_VARIABLE) == str(os.getppid()):
        return stream.fileno() == 1 and not stat.S_ISREG(status.st_mode)  # unless the program has redirected it
    with suppress(OSError):
        # A container's log records the output of its first process, also if that is a terminal (`docker run -t`).
        if os.path.samestat(status, Path("/proc/1/fd/1").stat()):
            return False
    return stream.isatty()


def relay_environment() -> dict[str, str]:
    """The variables for a child whose output this process prints, so that ``reaches_only_terminal`` holds there too."""
    return {_RELAY_VARIABLE: str(os.getpid()) if reaches_only_terminal(sys.stdout) else ""}


def protect_stdout() -> None:
    """If standard output is a file, make it readable only by its owner. Call this before printing a secret."""
    with suppress(OSError):
        if not stat.S_ISREG(os.fstat(1).st_mode):
            return
        if sys.platform == "win32":
            name = ctypes.create_unicode_buffer(_PATH_CHARS_MAX)
            win32.GetFinalPathName(msvcrt.get_osfhandle(1), name, len(name), 0)
            access_lists.restrict(Path(name.value))
        else:
            os.fchmod(1, 0o600)
