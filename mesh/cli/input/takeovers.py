"""Lets a command that only reads outlast any change of the host of a shared directory: it begins again."""

import time
from collections.abc import Callable
from functools import wraps
from typing import Any

from gossamer.mesh.control.errors import ConnectionLost, NoNode


def across_takeovers(command: Callable[..., None]) -> Callable[..., None]:
    """Decorate a command that prints nothing before its answer is complete. ``HostClient`` ensures that for streams."""

    @wraps(command)
    def run(**options: Any) -> None:
        # Imported here, so that `--help` stays quick.
        from gossamer.mesh.control.machine.connection import TAKEOVER_POLL_S, TAKEOVER_S
        from gossamer.mesh.control.machine.data_directories import is_shared

        deadline = time.monotonic() + TAKEOVER_S
        while True:
            try:
                command(**options)
                return
            except (ConnectionLost, NoNode) as absence:
                if options["data"] is None or not is_shared(options["data"]):
                    raise
                if isinstance(absence, ConnectionLost):
                    deadline = time.monotonic() + TAKEOVER_S
                elif time.monotonic() >= deadline:
                    raise
            time.sleep(TAKEOVER_POLL_S)

    return run
