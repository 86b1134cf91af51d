"""The extension that lets commands reach a node inside a program."""

import asyncio
from contextlib import suppress
from pathlib import Path

from gossamer.mesh.base.version import own_version
from gossamer.mesh.control.server.process import Process
from gossamer.mesh.control.server.socket_server import ControlServer
from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.core.extension import Context, Extension


class ControlSocket(Extension):
    """With ``Node(data=DIR, extensions=[ControlSocket])``, commands such as ``gossamer doctor --data DIR`` work.

    The socket is in the data directory, and admits only the user of the program. ``gossamer leave`` is refused, since
    the program decides when its node stops. In the simulator this does nothing. A start without ``data`` raises
    ``ValueError``.
    """

    _server: ControlServer | None = None

    def open(self, context: Context) -> None:
        super().open(context)
        if context.is_simulated:
            return
        node = context.node
        if node._data is None:
            raise ValueError("ControlSocket keeps its socket in the data directory, so give the node data=")
        self._data = Path(node._data).absolute()

    def start(self) -> None:
        context = self.context
        if not context.is_simulated:
            self._server = ControlServer(context.node, self._data, leave=_refuse_to_leave, version=own_version())
            # A command may come before the loop's next turn. After a failure, ``_serve`` tries again and reports it.
            with suppress(OSError):
                self._server.listen()
            context.spawn(self._serve(self._server), "control socket")

    async def _serve(self, server: ControlServer) -> None:
        stop_observing = self.context.observe(Process.of(self.context.node).notice)
        try:
            await server.start()
            await asyncio.Future()
        finally:
            stop_observing()
            await server.stop()

    async def _finish_commands(self) -> None:
        """Answer the commands that are connected, and then no others. A host calls this before its node stops."""
        if self._server is not None:
            await self._server.finish_commands()
            await self._server.stop()

    @property
    def is_idle(self) -> bool:
        return self._server is None

    async def hand_over(self, deadline: float) -> None:
        # Once the directory is released, a socket there may be that of the next node.
        assert self._server is not None
        await self._server.stop()


def _refuse_to_leave() -> None:
    raise NotSo("this node is part of a program, so stop that program")
