"""The job of ``gossamer exec``: one command, once on each machine. It is never repeated.

Its events are "note", "output", and for each machine one "ended". That has a ``status`` if the command has ended there.
"""

import asyncio
import re
from contextlib import closing
from pathlib import Path

from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.exec import collected, files
from gossamer.mesh.extensions.exec.files import FileProblem, Receiver
from gossamer.mesh.extensions.exec.job import Job, Order
from gossamer.mesh.extensions.exec.protocol import Exit, Output
from gossamer.mesh.extensions.exec.session import MachineError, open_session
from gossamer.mesh.extensions.exec.targets import Target, Targets
from gossamer.transport.system.file_modes import make_directories


class ExecJob(Job):
    def __init__(self, context: Context, targets: Targets, order: Order, collect: list[bytes]) -> None:
        super().__init__(context, targets, order)
        self._collect = collect

    async def _work(self) -> None:
        if self._order.to is not None:
            make_directories(self._order.to, self._order.umask)
        targets = self._targets.current(self._chosen)
        async with asyncio.TaskGroup() as group:
            for target in targets:
                group.create_task(self._report(target, _folder_name(target, targets)))

    async def _report(self, target: Target, folder_name: str) -> None:
        status = None
        try:
            if not target.is_online:
                raise MachineError("it is offline, so the command has not run there")
            if self._order.to is None:
                ended = await self._run_on(target, None)
            else:
                ended = await self._run_and_collect(target, self._order.to / folder_name)
            status, problem = ended.status, ended.problem
        except (MachineError, FileProblem, OSError) as error:
            problem = files.sendable(files.describe(error))
        await self._emit("ended", machine=target.label, status=status, problem=problem)

    async def _run_on(self, target: Target, receiver: Receiver | None) -> Exit:
        async def on_output(output: Output) -> None:
            await self._emit("output", machine=target.label, stream=output.stream, content=output.content)

        async with open_session(self._context, target.id, self._shared.values()) as session:
            return await session.run(self._order.command, (), self._collect, receiver, on_output)

    async def _run_and_collect(self, target: Target, folder: Path) -> Exit:
        """The files arrive in a directory of their own, so that no part of one replaces an earlier result."""
        async with files.temporary_directory(folder.parent, ".gossamer-") as partial:
            with closing(Receiver(partial, is_durable=True, umask=self._order.umask)) as receiver:
                ended = await self._run_on(target, receiver)
                await files.in_thread(receiver.discard_incomplete)
            try:
                has_failed = bool(ended.status or ended.problem)
                await files.in_thread(collected.deliver, partial, folder, self._order.umask, has_failed=has_failed)
            except FileProblem as problem:
                return Exit(ended.status, ", and ".join(filter(None, (ended.problem, files.sendable(str(problem))))))
            return ended


def _folder_name(target: Target, targets: list[Target]) -> str:
    """A member chooses its name, which may be ".." or have a slash. Some file systems ignore case."""
    name = re.sub(r"^\.|[^\w.-]", "_", target.label)
    is_shared = sum(other.label.casefold() == name.casefold() for other in targets) > 1
    return name if name == target.label and not is_shared else f"{name}-{target.id.short}"
