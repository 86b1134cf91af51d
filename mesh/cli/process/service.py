"""systemd integration for long-running commands: readiness and watchdog notifications, and configuration reloads."""

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from gossamer.mesh.cli.config.command import current_configuration
from gossamer.mesh.cli.config.configuration import Configuration
from gossamer.mesh.cli.config.settings import settings_from
from gossamer.mesh.cli.config.sources import ConfigEntry
from gossamer.mesh.cli.config.values import option_value
from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.control.errors import Misused
from gossamer.transport.system.service_manager import notify, on_reload_signal, watchdog_s

BEATS_PER_TIMEOUT = 3  # so that one may be lost
LOG_LEVEL = "log_level"


def report_ready(reload: Callable[[], object] | None = None) -> None:
    """Call this on the loop, once the process serves. A process that only runs others gives its own ``reload``."""
    configuration = current_configuration()
    if configuration is not None and configuration.file is not None:
        on_reload_signal(reload or partial(_reload, configuration))
    try:
        notify("READY=1")
    except OSError as failed:
        complain(f"the service manager cannot be notified: {failed}", "check NOTIFY_SOCKET")
    if timeout_s := watchdog_s():
        _beat(timeout_s / BEATS_PER_TIMEOUT)


def report_stopping(timeout_s: float | None = None) -> None:
    """Call this when a graceful stop begins. The manager then waits ``timeout_s``, or longer by its unit."""
    with suppress(OSError):
        notify("STOPPING=1")
        if timeout_s is not None:
            notify(f"EXTEND_TIMEOUT_USEC={round(timeout_s * 1e6)}")


def _beat(interval_s: float) -> None:
    """Send watchdog notifications. This runs on the event loop, so that the service manager notices if that hangs."""
    with suppress(OSError):
        notify("WATCHDOG=1")
    asyncio.get_running_loop().call_later(interval_s, _beat, interval_s)


def _reload(configuration: Configuration) -> None:
    try:
        entries = configuration.read()
        before = _values(configuration, configuration.entries)
        after = _values(configuration, entries)
    except Misused as wrong:
        complain(f"nothing was reloaded: {wrong.text}", wrong.remedy)
        return
    changed = {key for key in before | after if before.get(key) != after.get(key)}
    if LOG_LEVEL in changed:
        logging.getLogger().setLevel(after.get(LOG_LEVEL, "warning").upper())
        configuration.entries[LOG_LEVEL] = entries.get(LOG_LEVEL, ConfigEntry(LOG_LEVEL, "", ""))
    level = logging.getLevelName(logging.getLogger().level).lower()
    waiting = ", ".join(sorted(changed - {LOG_LEVEL}))
    complain(f"reloaded {configuration.file}; the log level is {level}", waiting and f"restart to apply {waiting}")


def _values(configuration: Configuration, entries: Mapping[str, ConfigEntry]) -> dict[str, Any]:
    """The values that no flag overrides. Raises ``Misused`` for one that the next start would refuse."""
    options = configuration.options
    given = {key: entry for key, entry in entries.items() if key not in configuration.flags and entry.value != ""}
    settings_from(given)
    return {key: option_value(options[key], entry) if key in options else entry.value for key, entry in given.items()}
