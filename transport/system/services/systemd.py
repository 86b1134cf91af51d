"""A user unit of systemd, with lingering so that it starts at boot and outlasts a logout.

Source  systemd.service(5), systemd.exec(5), systemd.syntax(7) and loginctl(1).
"""

import os
import re
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from gossamer.transport.system.services.base import (
    HEADER,
    RESTART_S,
    START_S,
    STOP_S,
    Service,
    ServiceFailed,
    call,
    retry,
    user_id,
)

UNIT = "gossamer.service"
MANAGER_S = 10.0  # guess: logind starts the user's manager in the background when lingering begins
OTHER_MANAGER = "without systemd, give your service manager the command that `gossamer service install --print` shows"
TEMPLATE = f"""\
# {HEADER}
# Add your own settings with `systemctl --user edit gossamer`.

[Unit]
Description=gossamer node
# A user unit cannot wait for the network, so a node whose address comes late keeps trying.
StartLimitIntervalSec=0

[Service]
Type=notify
SyslogIdentifier=gossamer
ExecStart={{command}}
WorkingDirectory={{folder}}
{{environment}}
Restart=on-failure
RestartSec={RESTART_S}
TimeoutStartSec={START_S}
# The node extends this by its grace period. Meanwhile the subprocesses of steps get no signal.
TimeoutStopSec={STOP_S}
KillMode=mixed
OOMPolicy=continue
LimitNOFILE=65536

[Install]
WantedBy=default.target"""


class Systemd:
    """The ``Installer`` for Linux."""

    starts_at = "boot"
    log = "journalctl --user-unit gossamer"
    stops_node = True

    def __init__(self) -> None:
        configured = Path(os.environ.get("XDG_CONFIG_HOME", ""))
        folder = configured if configured.is_absolute() else Path.home() / ".config"
        self.file = folder / "systemd" / "user" / UNIT

    def render(self, service: Service) -> str:
        command = [*service.command]
        if re.search(r"""["'\\$]""", command[0]):
            command.insert(0, "/usr/bin/env")  # systemd takes these characters only in arguments
        # This setting has no quoting. A final slash protects a space or a backslash before it.
        folder = re.sub(r"(?<=[ \\])$", "/", str(service.folder))
        variables = (f"{name}={value}" for name, value in service.environment.items())
        return TEMPLATE.format(
            command=" ".join(_quote(word.replace("$", "$$")) for word in command),
            folder=folder.replace("%", "%%"),
            environment="\n".join(f"Environment={_quote(variable)}" for variable in variables),
        )

    def prepare(self) -> None:
        if shutil.which("systemctl") is None:
            raise ServiceFailed("systemctl was not found", OTHER_MANAGER)
        was_lingering = _is_lingering()
        if not was_lingering:
            _enable_lingering()
        try:
            retry(lambda: _systemctl("daemon-reload"), 0 if was_lingering else MANAGER_S)
        except ServiceFailed as failed:
            remedy = f"start this user's manager, and try again: sudo systemctl start user@{user_id()}"
            raise ServiceFailed(failed.text, remedy) from None

    def enable(self) -> None:
        _systemctl("daemon-reload")
        _systemctl("enable", UNIT)

    def start(self, is_ready: Callable[[], bool]) -> None:
        _systemctl("restart", UNIT)  # with Type=notify, this waits until the node is ready or has failed

    def disable(self) -> None:
        _systemctl("disable", "--now", UNIT)


def _quote(word: str) -> str:
    word = word.replace("%", "%%")
    if re.fullmatch(r"[\w/.,:=@+%-]+", word):
        return word
    escaped = re.sub(r'["\\]', r"\\\g<0>", word)
    return f'"{escaped}"'


def _is_lingering() -> bool:
    with suppress(ServiceFailed):  # logind does not know a user who has neither a session nor lingering
        return call("loginctl", "show-user", str(user_id()), "--property=Linger").strip() == "Linger=yes"
    return False


def _enable_lingering() -> None:
    try:
        call("loginctl", "enable-linger", str(user_id()))
    except ServiceFailed as failed:
        raise ServiceFailed(
            f"the service needs lingering to start at boot, but {failed.text}",
            f"run `sudo loginctl enable-linger {user_id()}`, and try again; {OTHER_MANAGER}",
        ) from None


def _systemctl(*arguments: str) -> None:
    environment = dict(os.environ)
    if not _is_own_folder(environment.get("XDG_RUNTIME_DIR", "")):
        # After su, sudo or ssh without PAM, these variables are missing or name another user's bus.
        environment["XDG_RUNTIME_DIR"] = f"/run/user/{user_id()}"
        environment.pop("DBUS_SESSION_BUS_ADDRESS", None)
    call("systemctl", "--user", *arguments, env=environment)


def _is_own_folder(path: str) -> bool:
    with suppress(OSError):
        return bool(path) and Path(path).stat().st_uid == user_id()
    return False
