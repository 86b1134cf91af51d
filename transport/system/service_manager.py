"""Notifies systemd of the state of this process. Without systemd, and on Windows, nothing happens.

Source  sd_notify(3) and sd_watchdog_enabled(3).
"""

import asyncio
import os
import signal
import socket
import sys
from collections.abc import Callable
from contextlib import suppress

SOCKET_VARIABLE = "NOTIFY_SOCKET"
SEND_S = 1.0  # for a manager whose queue is full


def notify(*lines: str) -> None:
    """Send lines such as ``READY=1`` in one datagram. Raises ``OSError``."""
    address = os.environ.get(SOCKET_VARIABLE, "")
    if sys.platform != "win32" and address:
        if address.startswith("@"):  # Linux's abstract namespace
            address = "\0" + address[1:]
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.settimeout(SEND_S)
            sender.sendto("\n".join(lines).encode(), address)


def watchdog_s() -> float | None:
    """The time without ``WATCHDOG=1`` after which the manager ends this process, if there is one."""
    microseconds = os.environ.get("WATCHDOG_USEC", "")
    is_ours = os.environ.get("WATCHDOG_PID") in (None, str(os.getpid()))
    return int(microseconds) / 1e6 if is_ours and microseconds.isdecimal() else None


def child_environment() -> dict[str, str]:
    """The environment for a child that must not speak for the service."""
    return {name: value for name, value in os.environ.items() if name not in (SOCKET_VARIABLE, "WATCHDOG_USEC")}


def on_reload_signal(reload: Callable[[], object]) -> None:
    """Call ``reload`` on the loop at SIGHUP, unless that signal would mean that this process's terminal was closed."""
    if sys.platform != "win32" and not any(map(os.isatty, (0, 1, 2))):
        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, reload)


def send_reload_signal(pid: int) -> None:
    """Ask a child process to reload, if it still runs."""
    if sys.platform != "win32":
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGHUP)
