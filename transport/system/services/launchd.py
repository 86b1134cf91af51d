"""A launch agent of macOS, which starts at login.

Source  launchd.plist(5) and launchctl(1).
"""

import plistlib
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from gossamer.transport.system.services.base import (
    HEADER,
    STOP_S,
    Service,
    ServiceFailed,
    call,
    retry,
    user_id,
    wait_until_ready,
)

LABEL = "gossamer"
UNLOAD_S = 10.0  # guess: `bootout` can return before the job is removed


class Launchd:
    """The ``Installer`` for macOS."""

    starts_at = "login"
    stops_node = True

    def __init__(self) -> None:
        library = Path.home() / "Library"
        self.file = library / "LaunchAgents" / f"{LABEL}.plist"
        self.log = str(library / "Logs" / "gossamer.log")
        self._domain = f"gui/{user_id()}"

    def render(self, service: Service) -> str:
        job = {
            "Label": LABEL,
            "ProgramArguments": [*service.command],
            "WorkingDirectory": str(service.folder),
            "EnvironmentVariables": dict(service.environment),
            "RunAtLoad": True,
            "KeepAlive": {"SuccessfulExit": False},
            "ExitTimeOut": STOP_S,
            "ProcessType": "Interactive",  # the default throttles CPU and disk
            "StandardOutPath": self.log,
            "StandardErrorPath": self.log,
        }
        return plistlib.dumps(job).decode().replace("<plist", f"<!-- {HEADER} -->\n<plist", 1).rstrip()

    def prepare(self) -> None:
        try:
            call("launchctl", "print", self._domain)
        except ServiceFailed as failed:
            raise ServiceFailed(failed.text, "log in at this Mac's screen, and try again without sudo") from None

    def enable(self) -> None:
        call("launchctl", "enable", f"{self._domain}/{LABEL}")

    def start(self, is_ready: Callable[[], bool]) -> None:
        self.disable()
        retry(lambda: call("launchctl", "bootstrap", self._domain, str(self.file)), UNLOAD_S)
        wait_until_ready(is_ready)

    def disable(self) -> None:
        with suppress(ServiceFailed):  # it is not loaded
            call("launchctl", "bootout", f"{self._domain}/{LABEL}")
