"""Raises an error when code in a simulated world uses subprocesses or pipes."""

from __future__ import annotations

import asyncio
import os
import subprocess
from collections.abc import Callable
from typing import Any, Final, NoReturn

from sim.base.errors import NotSimulated

_INSTEAD = "replace the code that needs it in the test"


class Border(asyncio.BaseEventLoop):
    """An event loop without its ways out. The run loop is its heir's."""


_LEAVES_THE_WORLD = {
    **dict.fromkeys(("connect_read_pipe", "connect_write_pipe"), "a pipe"),
    **dict.fromkeys(("subprocess_shell", "subprocess_exec"), "a subprocess"),
}
# The loops of a ``World`` override these. A ``SimLoop`` by itself has no machines for them.
_NEEDS_A_MACHINE = (
    "sock_", "create_connection", "create_server", "create_datagram", "create_unix", "connect_accepted", "start_tls",
    "sendfile", "getaddrinfo", "getnameinfo", "add_", "remove_", "set_default_executor", "shutdown_default_executor",
)  # fmt: skip


def _refusal(method: str, why: str) -> Callable[..., NoReturn]:
    def refuse(self: Border, *args: object, **options: object) -> NoReturn:
        raise NotSimulated(f"loop.{method} {why}")

    refuse.__name__ = method
    return refuse


for _method, _what in _LEAVES_THE_WORLD.items():
    setattr(Border, _method, _refusal(_method, f"needs {_what}, and a world has none: {_INSTEAD}"))
for _method in dir(asyncio.AbstractEventLoop):
    if _method.startswith(_NEEDS_A_MACHINE):
        setattr(Border, _method, _refusal(_method, "needs a simulated machine: run the code in a World"))


_OUT_OF_IT = f"leads out of the world: {_INSTEAD}"

WAYS_OUT: Final[tuple[tuple[Any, str, str], ...]] = (  # whose, which attribute, what to say; closed while a world runs
    (subprocess.Popen, "__init__", f"a subprocess {_OUT_OF_IT}"),
    (os, "system", f"a subprocess {_OUT_OF_IT}"),
    (os, "fork", f"a subprocess {_OUT_OF_IT}"),
)
