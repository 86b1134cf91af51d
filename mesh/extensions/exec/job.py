"""What the jobs of both commands share."""

import asyncio
import os
from collections.abc import AsyncGenerator, Container, Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from gossamer.mesh.base.credentials import find_credentials
from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.exec import files, protocol
from gossamer.mesh.extensions.exec.files import FileProblem, Source
from gossamer.mesh.extensions.exec.targets import Targets
from gossamer.mesh.trust.policy import request_need
from gossamer.transport.identity import NodeId
from gossamer.transport.system.files import open_without_waiting
from gossamer.transport.tasks import cancel_and_wait, start_later

EVENTS_WAITING_MAX = 8


class Order(NamedTuple):
    """What the user has typed. Each of ``send`` has the name for the machines, and the path here."""

    command: list[bytes]
    on: Sequence[str]
    send: Sequence[tuple[bytes, bytes]]
    to: Path | None
    umask: int  # of the command, which applies to all in ``to``


def root_of(name: bytes, path: bytes) -> tuple[str, Path]:
    return os.fsdecode(name), Path(os.fsdecode(path))


def _refuse_keys(sources: Iterable[Source], named: Container[str]) -> None:
    """With invitations, a machine may have fewer rights than the keys that lie in a directory of its caller."""
    for source in sources:
        if source.is_directory or source.name in named:
            continue
        with open_without_waiting(source.path) as file:
            if find_credentials(file, source.status.st_size) == "is secret":
                remedy = "move it out of the directory, or give it a --send of its own"
                raise FileProblem(f"nothing has run, since {source.name} has a key, a token or an invitation: {remedy}")


class Job:
    """A subclass has the ``_work``, and reports it by ``_emit``."""

    def __init__(self, context: Context, targets: Targets, order: Order) -> None:
        self._context = context
        self._targets = targets
        self._order = order
        self._chosen: set[NodeId] | None = None
        self._shared: dict[str, Source] = {}  # the files of --send
        self._events: asyncio.Queue[dict[str, Any] | None] = asyncio.Queue(EVENTS_WAITING_MAX)

    async def events(self) -> AsyncGenerator[dict[str, Any]]:
        """Run the job, which ends when this is closed. Raises ``NotSo`` and ``AccessDenied``."""
        self._context.rights.require(request_need(protocol.RUN))
        await self._context.catch_up()
        self._chosen = self._targets.choose(self._order.on)
        work = start_later(self._run(), "job of a command")
        try:
            while (event := await self._events.get()) is not None:
                yield event
            if error := work.result():
                raise error
        finally:
            await cancel_and_wait([work])

    async def _run(self) -> Exception | None:
        error: Exception | None = None
        try:
            for name in () if self._chosen else self._targets.readers():
                await self._emit("note", text=f"{name} is left out, since it has only the role reader")
            roots = [root_of(*pair) for pair in self._order.send]
            self._shared = await files.in_thread(files.list_to_send, roots, self._order.to)
            if self._context.rights.trust is not None:
                await files.in_thread(_refuse_keys, self._shared.values(), {name for name, _ in roots})
            await self._work()
        except Exception as failure:  # noqa: BLE001 - ``events`` raises it, after the events before it
            error = failure
            while isinstance(error, ExceptionGroup):
                error = error.exceptions[0]
            if isinstance(error, OSError | FileProblem):
                error = NotSo(files.sendable(files.describe(error)))
        await self._events.put(None)
        return error

    async def _work(self) -> None:
        raise NotImplementedError

    async def _emit(self, event: str, **fields: Any) -> None:
        await self._events.put({"event": event, **fields})
