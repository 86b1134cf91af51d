"""Asks members for the load and the free disk of their machines, for `gossamer members`."""

import asyncio
import shutil
from contextlib import suppress
from typing import Any

import msgspec

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.messaging.content.received import Request
from gossamer.transport.identity import NodeId
from gossamer.transport.system.processes import load_average, usable_cores

LOAD = "mesh/exec-load"  # a request without a body, answered with a ``MachineLoad``
ANSWER_S = 3.0
ASKED_AT_ONCE = 32


class MachineLoad(msgspec.Struct, frozen=True):
    """``free_bytes`` are those of the volume with the data directory. None stands for an unknown value."""

    cores: int | None = None
    load: float | None = None
    free_bytes: int | None = None


class MachineLoads:
    def __init__(self, context: Context) -> None:
        self._context = context
        context.serve(LOAD, self._answer)

    async def measure(self) -> dict[NodeId, MachineLoad]:
        """Return the answers that arrive in time."""
        loads = {}
        turns = asyncio.Semaphore(ASKED_AT_ONCE)

        async def ask(member: NodeId) -> None:
            with suppress(MeshError, msgspec.ValidationError, TimeoutError):
                async with asyncio.timeout(ANSWER_S), turns:
                    answer = await self._context.request(member, LOAD, timeout=ANSWER_S)
                loads[member] = msgspec.convert(answer, MachineLoad)

        await asyncio.gather(*(ask(id) for id, peer in self._context.peers.items() if peer.state == "alive"))
        return loads

    async def _answer(self, request: Request[Any]) -> MachineLoad:
        data = self._context.node._data
        return MachineLoad(usable_cores(), load_average(), None if data is None else shutil.disk_usage(data).free)
