"""The interface and the helpers that the service installers for systemd, launchd and Windows share."""

import os
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

HEADER = "Written by `gossamer service install`, which replaces this file."
START_S = 600  # for a node that loads a large state or model
STOP_S = 100  # the default grace period, and the hand-over
RESTART_S = 5
ANSWER_S = 120  # for a manager that does not report whether the node is ready
POLL_S = 0.2


class ServiceFailed(Exception):
    """The service manager has refused, or cannot run this service."""

    def __init__(self, text: str, remedy: str = "") -> None:
        super().__init__(text)
        self.text = text
        self.remedy = remedy


@dataclass(frozen=True, slots=True)
class Service:
    """A command that runs in ``folder``. It is restarted after a failure, but not after it has exited with 0."""

    command: Sequence[str]
    folder: Path
    environment: Mapping[str, str]


class Installer(Protocol):
    """Installs a service on one system. The caller writes and removes ``file``. All methods raise ``ServiceFailed``."""

    file: Path
    starts_at: str  # "boot" or "login"
    log: str  # a file or a command
    stops_node: bool  # else the caller has to stop the node when it removes the service

    def render(self, service: Service) -> str:
        """The content of ``file``."""

    def prepare(self) -> None:
        """Make sure that this user can have a service. This stops nothing."""

    def enable(self) -> None:
        """Register ``file`` for the next boot or login."""

    def start(self, is_ready: Callable[[], bool]) -> None:
        """Start the service anew, and return when it is ready."""

    def disable(self) -> None:
        """Undo ``enable`` and ``start``."""


def call(*command: str, env: Mapping[str, str] | None = None) -> str:
    """Run a program of the service manager, and return its output. Raises ``ServiceFailed``."""
    timeout_s = START_S + STOP_S
    try:
        done = subprocess.run(command, env=env, capture_output=True, errors="replace", timeout=timeout_s, check=False)
    except OSError as failed:
        raise ServiceFailed(f"cannot run {command[0]}: {failed.strerror}") from None
    except subprocess.TimeoutExpired:
        raise ServiceFailed(f"`{shlex.join(command)}` timed out after {timeout_s} s") from None
    if done.returncode:
        cause = done.stderr.strip().partition("\n")[0].rstrip(".") or f"exit code {done.returncode}"
        raise ServiceFailed(f"`{shlex.join(command)}` failed: {cause}")
    return done.stdout


def retry(attempt: Callable[[], object], within_s: float) -> None:
    """Repeat ``attempt`` while it raises ``ServiceFailed``, for a change that no event reports."""
    deadline = time.monotonic() + within_s
    while True:
        try:
            attempt()
            return
        except ServiceFailed:
            if time.monotonic() >= deadline:
                raise
        time.sleep(POLL_S)


def wait_until_ready(is_ready: Callable[[], bool]) -> None:
    """Raises ``ServiceFailed`` after ``ANSWER_S``."""

    def check() -> None:
        if not is_ready():
            raise ServiceFailed(f"the service has not started within {ANSWER_S} s")

    retry(check, ANSWER_S)


def user_id() -> int:
    """The numeric id of this user, which Windows lacks."""
    if sys.platform == "win32":
        raise NotImplementedError
    return os.getuid()
