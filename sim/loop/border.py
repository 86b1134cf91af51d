"""Lists the calls that would leave the simulation, such as ``fork`` and shells. They raise ``NotSimulated``.

Their timing and results would not follow the seed, so a run that used them could not be replayed.
"""

import asyncio
import os
from collections.abc import Callable
from typing import Any, Final, NoReturn

from gossamer.sim.base.errors import NotSimulated

_INSTEAD = "replace the code that needs it in the test"
_ON_A_HOST = "call it in the program of a host"


class IsolatedLoop(asyncio.BaseEventLoop):
    """An event loop that refuses all real I/O. A subclass supplies the code that runs callbacks."""

    def call_soon[*Ts](self: Any, callback: Callable[[*Ts], object], *args: *Ts, context: Any = None) -> asyncio.Handle:
        if self._closed:
            self._check_closed()
        handle = asyncio.Handle(callback, args, self, context)
        self._enqueue(handle)
        return handle

    def set_debug(self, enabled: bool) -> None:
        super().set_debug(enabled)
        # Each handle, future and task asks for this, so a built-in answers instead of asyncio's method.
        vars(self)["get_debug"] = bool(enabled).__bool__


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
    def refuse(self: IsolatedLoop, *args: object, **options: object) -> NoReturn:
        raise NotSimulated(f"loop.{method} {why}")

    refuse.__name__ = method
    return refuse


for _method, _what in _LEAVES_THE_WORLD.items():
    setattr(IsolatedLoop, _method, _refusal(_method, f"needs {_what}, which the simulator lacks here: {_ON_A_HOST}"))
for _method in dir(asyncio.AbstractEventLoop):
    if _method.startswith(_NEEDS_A_MACHINE):
        setattr(IsolatedLoop, _method, _refusal(_method, "needs a simulated machine: run the code in a World"))


_OUT_OF_IT = f"would escape the simulation: {_INSTEAD}"
NO_SUBPROCESS = (
    "a subprocess runs only on a host, and not on Windows. Otherwise replace it in the test. "
    "For Django's runserver, pass --noreload; for Flask, pass --no-reload or use_reloader=False"
)
NO_FORK = (
    "fork is not simulated, since a subprocess would escape the simulation. On a host, start "
    "children with subprocess, or with the method 'spawn' of multiprocessing. For gunicorn, serve the app with "
    "uvicorn, or waitress with --asyncore-use-poll; for Celery, pass --pool=solo; for rq, pass "
    "--worker-class=rq.SimpleWorker. dramatiq runs unchanged"
)

# The owner, name and error message of each function that is refused while a world runs.
REFUSED_CALLS: Final[tuple[tuple[Any, str, str], ...]] = (
    (os, "system", f"a subprocess {_OUT_OF_IT}"),
    (os, "fork", NO_FORK),
)
# The same for functions of ``os`` that a test may have replaced before it opens the world.
REFUSED_UNLESS_MOCKED: Final = {
    "forkpty": NO_FORK,
    **{name: f"os.{name} would replace the test's process: {_INSTEAD}" for name in ("execv", "execve")},
}
