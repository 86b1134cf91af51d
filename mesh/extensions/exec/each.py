"""The job of ``gossamer each``: a queue of inputs, from which each core of each machine takes the next.

An item returns to the queue only if its command has not begun, or if its machine is lost. The events are "begun" with
the counts, "note" with a text about a machine, and one "item" for each input that was not done before.
"""

import asyncio
import errno
import os
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.exec import files, results
from gossamer.mesh.extensions.exec.arguments import command_for
from gossamer.mesh.extensions.exec.failures import SUSPECT_AFTER, Failures
from gossamer.mesh.extensions.exec.files import FileProblem, Receiver
from gossamer.mesh.extensions.exec.item_output import ItemOutput
from gossamer.mesh.extensions.exec.job import Job, Order, root_of
from gossamer.mesh.extensions.exec.results import Results
from gossamer.mesh.extensions.exec.session import MachineError, MachineLost, NotRun, Session, open_session
from gossamer.mesh.extensions.exec.targets import Target, Targets
from gossamer.transport.identity import NodeId
from gossamer.transport.system.file_modes import make_directories
from gossamer.transport.tasks import cancel_and_wait, start_later

LOSSES_MAX = 5  # machines that one item may lose; it may be what ends them, as by using up their memory
FAILED_SESSIONS_MAX = 30  # in a row with a machine that seems to be online, while no item ends
RETRY_S = 1.0
RETURN_WAIT_S = 600.0  # for a machine, after the last one has gone


@dataclass(slots=True)
class _Item:
    name: str
    path: Path
    origin: str
    losses: int = 0


class EachJob(Job):
    """Each of ``inputs`` has its name, its path, and its origin for ``Results``."""

    def __init__(
        self, context: Context, targets: Targets, order: Order, inputs: Sequence[tuple[bytes, bytes, bytes]]
    ) -> None:
        super().__init__(context, targets, order)
        assert order.to is not None
        self._inputs = [_Item(*root_of(name, path), os.fsdecode(origin)) for name, path, origin in inputs]
        self._results = Results(order.to, order.command, order.umask)
        self._digest = ""
        self._waiting: deque[_Item] = deque()
        self._unfinished = 0  # those items, and the running ones
        self._has_work = asyncio.Event()
        self._has_changed = asyncio.Event()  # the members, the workers, or the end of the last item
        self._workers: dict[NodeId, asyncio.Task[None]] = {}
        self._left_out: set[NodeId] = set()
        self._failures = Failures()

    async def _work(self) -> None:
        with self._results.locked():
            self._waiting.extend(await files.in_thread(self._undone))
            self._unfinished = len(self._waiting)
            await self._emit("begun", total=len(self._inputs), done=len(self._inputs) - self._unfinished)
            if not self._unfinished:
                return
            for target in self._targets.current(self._chosen):
                if not target.is_online:
                    await self._emit("note", text=f"{target.label}: it is offline")
            if not self._usable():
                raise NotSo("no machine that allows commands is online")
            stop_watching = self._context.on_members(self._has_changed.set)
            try:
                await self._supervise()
            finally:
                stop_watching()
                await cancel_and_wait(self._workers.values())

    def _undone(self) -> list[_Item]:
        self._results.load()
        self._digest = results.digest_of_job(self._order.command, self._shared.values())
        undone = []
        for item in self._inputs:
            try:
                digest = results.digest_of_item(self._digest, self._sources_of(item).values())
            except FileProblem:
                digest = ""  # its turn reports that
            if not self._results.is_done(item.name, item.origin, digest):
                undone.append(item)
        return undone

    def _sources_of(self, item: _Item) -> dict[str, files.Source]:
        return files.list_to_send([(item.name, item.path)], self._order.to)

    def _usable(self) -> list[Target]:
        return [it for it in self._targets.current(self._chosen) if it.is_online and it.id not in self._left_out]

    def _usable_ids(self) -> Iterator[NodeId]:
        yield from (target.id for target in self._usable())

    # -- the machines --------------------------------------------------------------------------------------------------

    async def _supervise(self) -> None:
        """Keep a worker for each usable machine, until all items have ended."""
        deadline = None
        while self._unfinished:
            self._has_changed.clear()
            self._has_work.set()  # a suspect machine may be the last one now
            for id in [id for id, worker in self._workers.items() if worker.done()]:
                self._workers.pop(id).result()
            for target in self._usable():
                if target.id not in self._workers:
                    self._workers[target.id] = start_later(self._use(target), f"commands on {target.label}")
                    self._workers[target.id].add_done_callback(lambda _: self._has_changed.set())
            if self._workers:
                deadline = None
                await self._has_changed.wait()
                continue
            if all(target.id in self._left_out for target in self._targets.current(self._chosen)):
                raise NotSo("no machine is left that can run the command")
            if deadline is None:
                deadline = self._context.clock() + RETURN_WAIT_S
                await self._emit("note", text=f"waiting up to {RETURN_WAIT_S / 60:g} minutes for a machine to return")
            if not await wait_for_event(self._has_changed, deadline - self._context.clock()):
                raise NotSo("no machine has returned: run the same command again for the rest")

    async def _use(self, target: Target) -> None:
        """Open one session after another, while the machine is usable."""
        failed_sessions = 0
        while target.id in self._usable_ids():
            unfinished = self._unfinished
            refusal = NotRun("it accepts connections, but finishes no command", is_temporary=True)
            try:
                async with open_session(self._context, target.id, self._shared.values()) as session:
                    await self._fill_cores(target, session)
            except NotRun as error:
                refusal = error
            failed_sessions = failed_sessions + 1 if self._unfinished == unfinished else 0
            if not refusal.is_temporary or failed_sessions == FAILED_SESSIONS_MAX:
                await self._leave_out(target, refusal)
            await asyncio.sleep(RETRY_S)

    async def _leave_out(self, target: Target, refusal: NotRun) -> None:
        if target.id not in self._left_out:
            self._left_out.add(target.id)
            self._has_changed.set()
            await self._emit("note", text=f"{target.label} is left out: {refusal}")

    async def _fill_cores(self, target: Target, session: Session) -> None:
        """Return when the session has failed once, and its other items have ended."""
        has_failed = False

        async def take_items() -> None:
            nonlocal has_failed
            while not has_failed:
                if not self._waiting or not self._failures.may_take(target.id, self._usable_ids()):
                    self._has_work.clear()
                    await self._has_work.wait()
                    continue
                item = self._waiting.popleft()
                if not await self._settle(item, target, session):
                    has_failed = True
                    self._has_work.set()

        async with asyncio.TaskGroup() as group:
            for _ in range(session.cores):
                group.create_task(take_items())

    # -- one item ------------------------------------------------------------------------------------------------------

    async def _settle(self, item: _Item, target: Target, session: Session) -> bool:
        """Run an item, and report it or return it to the queue. Returns whether the session can continue."""
        try:
            fields = await self._run_item(item, session)
        except MachineLost:
            item.losses += 1
            if item.losses < LOSSES_MAX:
                self._waiting.appendleft(item)
                text = f"{target.label} was lost, so {item.name} is repeated"
                await self._emit("note", text=files.sendable(text))
            else:
                await self._finish(item, target, problem=f"{LOSSES_MAX} times its machine was lost")
            return False
        except NotRun as refusal:
            # Such a machine would fail all items at once. On the last one, the cause may be the item.
            if refusal.is_temporary or any(id != target.id for id in self._usable_ids()):
                self._waiting.appendleft(item)
                if not refusal.is_temporary:
                    await self._leave_out(target, refusal)
                return False
            fields = {"problem": str(refusal)}
        except (MachineError, FileProblem, OSError) as error:
            if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise  # no further result would fit
            fields = {"problem": files.describe(error)}
        await self._finish(item, target, **fields)
        return True

    async def _finish(self, item: _Item, target: Target, problem: str, **fields: Any) -> None:
        name = os.fsencode(item.name)
        has_failed = bool(problem or fields.get("status"))
        if has_failed:
            fields["has_earlier"] = self._results.has_earlier(item.name)
        await self._emit("item", input=name, machine=target.label, problem=files.sendable(problem), **fields)
        if self._failures.note(target.id, has_failed=has_failed) and len(self._workers) > 1:
            text = f"{SUSPECT_AFTER} inputs in a row have failed there, so the other machines go first"
            await self._emit("note", text=f"{target.label}: {text}. To leave it out, name them with --on")
        self._has_work.set()
        self._unfinished -= 1
        if not self._unfinished:
            self._has_changed.set()

    async def _run_item(self, item: _Item, session: Session) -> dict[str, Any]:
        """Store its result, unless it fails. Returns the fields of its event."""
        try:
            sources = await files.in_thread(self._sources_of, item)
        except FileProblem as problem:
            return {"problem": f"it cannot be sent: {problem}"}
        own = [source for name, source in sources.items() if name not in self._shared]
        command = command_for(self._order.command, os.fsencode(item.name))
        async with files.temporary_directory(self._results.partial) as partial:
            umask = self._order.umask
            make_directories(partial / "files", umask)
            with (
                closing(Receiver(partial / "files", is_durable=True, umask=umask)) as receiver,
                closing(ItemOutput(partial / "stdout", umask)) as output,
            ):
                ended = await session.run(command, own, None, receiver, output.take)
                if not ended.status and not ended.problem:
                    digest = results.digest_of_item(self._digest, sources.values())
                    await files.in_thread(output.keep_in, partial / "files")
                    await files.in_thread(self._results.commit, item.name, item.origin, digest, partial)
            return {"status": ended.status, "problem": ended.problem, **output.shown()}
