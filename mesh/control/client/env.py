"""The clock and network of a client that was given no ``env``."""

from __future__ import annotations

from typing import NoReturn

from gossamer.mesh.base.simulated_process import SIMULATED
from gossamer.transport.base import Env
from gossamer.transport.errors import Misuse
from gossamer.transport.system_env import SystemEnv


class _LocalEnv(SystemEnv):
    _is_local = True


def client_env(*, is_local: bool) -> Env:
    """Return an ``Env`` for this machine, real or simulated. ``is_local``: the client's node runs here too."""
    if (simulated := SIMULATED.get()) is not None:
        return simulated.new_env()
    kind = _LocalEnv if is_local else SystemEnv
    return kind(_refuse_storage)


def _refuse_storage(data: str | None) -> NoReturn:
    raise Misuse("a client has no storage")
