"""Sends what a machine's workers print to the caller.

It reads their pipe from outside. Dask's ``ForwardOutput`` runs inside a worker, and so loses the last lines of one that
dies, which give the reason.
"""

import asyncio
from contextlib import suppress

from gossamer.mesh.base.errors import MeshError, NotReached
from gossamer.mesh.base.waits import retry, wait_until
from gossamer.mesh.core.extension import Context
from gossamer.mesh.integrations.dask.protocol import OUTPUT
from gossamer.transport.identity import NodeId

READ_BYTES = 64 << 10  # a longer line is split
PATIENCE_S = 60.0  # after this time without the caller, output is dropped, since a full pipe blocks the workers
RETRY_S = 1.0
POLL_S = 0.02


class OutputForwarder:
    """Forwards the standard error of ``process`` in whole lines."""

    def __init__(self, context: Context, caller: NodeId, process: asyncio.subprocess.Process) -> None:
        self._context = context
        self._caller = caller
        self._process = process
        self._unsent = b""  # the start of a line
        self._is_sending = False
        self._unreached_since: float | None = None

    async def run(self) -> None:
        """Return when all processes have closed the pipe."""
        assert self._process.stderr is not None
        while data := await self._process.stderr.read(READ_BYTES):
            unsent = self._unsent + data
            end = unsent.rfind(b"\n") + 1
            if len(unsent) - end >= READ_BYTES:
                end = len(unsent)
            self._unsent = unsent[end:]
            await self._send(unsent[:end])
        await self._send_rest()

    async def flush(self) -> None:
        await asyncio.sleep(POLL_S)  # lets the loop read what is in the pipe
        await wait_until(lambda: not self._is_sending, POLL_S, PATIENCE_S)
        await self._send_rest()

    async def _send_rest(self) -> None:
        rest = self._unsent
        self._unsent = b""
        await self._send(rest)

    async def _send(self, lines: bytes) -> None:
        if not lines:
            return
        body = [self._context.node.name, lines.decode(errors="replace")]
        self._is_sending = True
        with suppress(MeshError):
            # A busy caller loses its links for a while. After other errors it may have printed the lines already.
            await retry(
                lambda: self._context.request(self._caller, OUTPUT, body, timeout=PATIENCE_S),
                NotReached,
                RETRY_S,
                gives_up=self._gives_up,
            )
            self._unreached_since = None
        self._is_sending = False

    def _gives_up(self) -> bool:
        now = self._context.clock()
        if self._unreached_since is None:
            self._unreached_since = now
        return self._process.returncode is not None or now - self._unreached_since > PATIENCE_S
