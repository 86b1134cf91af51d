"""A script that Windows starts at login, from this user's registry key ``Run``.

A real service needs an administrator, and a scheduled task takes no environment variables.
"""

import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from gossamer.transport.system.processes import DETACHED
from gossamer.transport.system.services.base import HEADER, RESTART_S, Service, ServiceFailed, call, wait_until_ready

RUN_KEY = r"HKCU\Software\Microsoft\Windows\CurrentVersion\Run"
VALUE = "gossamer"
RUN_CHARS_MAX = 260  # length of a command line in that key
TEMPLATE = f"""\
# {HEADER}
import os
import subprocess
import time

installed_at = os.path.getmtime(__file__)
with open({{log!a}}, "w") as log:
    while os.path.exists(__file__) and os.path.getmtime(__file__) == installed_at:
        code = subprocess.call(
            {{command!a}},
            cwd={{folder!a}},
            env=os.environ | {{environment!a}},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            creationflags=getattr(subprocess, "CREATE_NO_WINDOW", 0),
        )
        if code == 0:
            break
        time.sleep({RESTART_S})"""


class WindowsLogin:
    """The ``Installer`` for Windows."""

    starts_at = "login"
    stops_node = False

    def __init__(self, folder: Path) -> None:
        self.file = folder / "service.pyw"
        self.log = str(folder / "service.log")
        windowless = Path(sys.executable).with_name("pythonw.exe")
        self._command = [str(windowless) if windowless.exists() else sys.executable, str(self.file)]

    def render(self, service: Service) -> str:
        return TEMPLATE.format(
            log=self.log, command=[*service.command], folder=str(service.folder), environment=dict(service.environment)
        )

    def prepare(self) -> None:
        line = subprocess.list2cmdline(self._command)
        if len(line) > RUN_CHARS_MAX:
            raise ServiceFailed(
                f"a Windows login command must be at most {RUN_CHARS_MAX} characters: {line}",
                "install gossamer in a folder with a shorter path",
            )

    def enable(self) -> None:
        call("reg", "add", RUN_KEY, "/v", VALUE, "/t", "REG_SZ", "/d", subprocess.list2cmdline(self._command), "/f")

    def start(self, is_ready: Callable[[], bool]) -> None:
        nothing = subprocess.DEVNULL
        subprocess.Popen(self._command, stdin=nothing, stdout=nothing, stderr=nothing, **DETACHED)
        wait_until_ready(is_ready)

    def disable(self) -> None:
        with suppress(ServiceFailed):  # the user has removed it
            call("reg", "delete", RUN_KEY, "/v", VALUE, "/f")
