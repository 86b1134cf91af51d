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
    "connect_read_pipe": "a pipe",
    "connect_write_pipe": "a pipe",
    "subprocess_shell": "a subprocess",
    "subprocess_exec": "a subprocess",
}


def _refusal(method: str, what: str) -> Callable[..., NoReturn]:
    def refuse(self: Border, *args: object, **options: object) -> NoReturn:
        raise NotSimulated(f"loop.{method} needs {what}, and a world has none: {_INSTEAD}")

    refuse.__name__ = method
    return refuse


for _method, _what in _LEAVES_THE_WORLD.items():
    setattr(Border, _method, _refusal(_method, _what))


_OUT_OF_IT = f"leads out of the world: {_INSTEAD}"

WAYS_OUT: Final[tuple[tuple[Any, str, str], ...]] = (  # whose, which attribute, what to say; closed while a world runs
    (subprocess.Popen, "__init__", f"a subprocess {_OUT_OF_IT}"),
    (os, "system", f"a subprocess {_OUT_OF_IT}"),
    (os, "fork", f"a subprocess {_OUT_OF_IT}"),
)
