"""A machine's side of the protocol: runs each command in a fresh directory, for as long as its stream lasts."""

import asyncio
import os
import shlex
import shutil
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager, closing, suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE

from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.audit.extension import AuditExtension
from gossamer.mesh.extensions.exec import files, protocol
from gossamer.mesh.extensions.exec.config import CORES_MAX, ExecConfig
from gossamer.mesh.extensions.exec.files import FileProblem, Listing, Receiver, Source
from gossamer.mesh.extensions.exec.protocol import Declined, Exit, Frame, Open, Output, Ready, Run, StreamName
from gossamer.mesh.messaging.content.received import Request
from gossamer.mesh.trust.policy import request_need
from gossamer.transport.identity import NodeId
from gossamer.transport.offload import finished
from gossamer.transport.system.processes import ProcessTree, usable_cores
from gossamer.transport.tasks import cancel_and_wait, start_later

FOLDER = "exec"  # in the data directory, since the system's temporary folder is often in memory
LINGER_S = 5.0  # for processes that still work after the command's end, as from `&` or `tee >(gzip > file)`
LINGERED = "the command has left processes running, which were ended"
FOR_DAEMONS = "Start a daemon through its service manager"
PIPES_END_S = 5.0  # after the end of a tree, only a process of another user can keep them open


class _NotStarted(Exception):
    """The text has the reason, for the caller's user."""


class Machine:
    """Serves the streams. While it ``is_stopping``, it begins no command."""

    def __init__(self, context: Context, config: ExecConfig, data: Path) -> None:
        self.is_stopping = False
        self.running = 0  # commands, until their results are sent
        self._context = context
        self._config = config
        self._folder = data.absolute() / FOLDER
        self._sessions: dict[tuple[NodeId, bytes], Path] = {}  # the directory with the files of each
        self._callers: dict[ProcessTree, NodeId] = {}
        shutil.rmtree(self._folder, ignore_errors=True)  # of a node that was killed
        context.serve(protocol.OPEN, self._on_open)
        context.serve(protocol.RUN, self._on_run)
        context.on_members(self._end_forbidden)

    async def _on_open(self, request: Request[AsyncIterator[bytes]]) -> AsyncIterator[bytes]:
        async with aclosing(self._answer(request, self._open(request))) as items:
            async for item in items:
                yield item

    async def _on_run(self, request: Request[AsyncIterator[bytes]]) -> AsyncIterator[bytes]:
        self.running += 1
        try:
            async with aclosing(self._answer(request, self._run(request))) as items:
                async for item in items:
                    yield item
        finally:
            self.running -= 1

    async def _answer(
        self, request: Request[AsyncIterator[bytes]], frames: AsyncGenerator[Frame]
    ) -> AsyncGenerator[bytes]:
        async with aclosing(protocol.encoded(frames)) as items:
            async for item in items:
                self._context.rights.require(request_need(protocol.RUN), request.sender)  # it may have lost its role
                yield item

    def _end_forbidden(self) -> None:
        for tree, caller in self._callers.items():
            if not self._context.rights.allows(caller, request_need(protocol.RUN)):
                self._context.spawn(tree.end(), "end of a command")

    async def _open(self, request: Request[AsyncIterator[bytes]]) -> AsyncGenerator[Frame]:
        opening = protocol.decode(await anext(request.body))
        if not isinstance(opening, Open):
            raise TypeError("a session must begin with Open")
        key = (request.sender, opening.session)
        try:
            async with self._new_directory() as shared:
                await _receive(request.body, shared)
                self._sessions[key] = shared
                yield Ready(min(self._config.cores_max or usable_cores(), CORES_MAX))
                await asyncio.Future()
        except (OSError, FileProblem) as error:
            yield Declined(files.sendable(f"cannot store the files: {files.describe(error)}"))
        finally:
            self._sessions.pop(key, None)

    async def _run(self, request: Request[AsyncIterator[bytes]]) -> AsyncGenerator[Frame]:
        run = protocol.decode(await anext(request.body))
        if not isinstance(run, Run):
            raise TypeError("a command must begin with Run")
        shared = self._sessions.get((request.sender, run.session))
        if shared is None or self.is_stopping:
            yield Declined("its node is stopping, or has lost its connection", is_temporary=True)
            return
        command = [*map(os.fsdecode, run.command)]
        is_started = False
        try:
            async with self._new_directory() as directory:
                await files.in_thread(shutil.copytree, shared, directory, dirs_exist_ok=True)
                await _receive(request.body, directory)
                given = await files.in_thread(files.list_files, [(".", directory)])
                await self._record(request, command)
                async with self._started(command, directory, request.sender) as tree:
                    is_started = True
                    async with aclosing(_output_of(tree.process)) as output:
                        async for frame in output:
                            yield frame
                    tree.on_output_closed()
                    status = await tree.process.wait()
                    reports = tree.reports()
                if "failed" in reports:
                    raise _NotStarted(_explain_start(command[0], directory, reports["failed"]))
                if "lingered" in reports and run.collect != []:
                    yield Exit(status, f"{LINGERED}, so its files may be incomplete. Let the command `wait` for them")
                    return
                if "lingered" in reports:
                    yield Exit(status, f"{LINGERED}. {FOR_DAEMONS}")
                    return
                # This is no failure, since programs such as gpg start a helper that they no longer need.
                if "daemons" in reports and run.collect is not None:
                    yield Output("stderr", f"gossamer: {LINGERED}. {FOR_DAEMONS}\n".encode())
                async with aclosing(_results(run, directory, given.sources, status)) as results:
                    async for result in results:
                        yield result
        except _NotStarted as failure:
            yield Declined(files.sendable(str(failure)))
        except (OSError, FileProblem) as error:
            if is_started:
                raise
            yield Declined(files.sendable(f"cannot start the command: {files.describe(error)}"))

    def _new_directory(self) -> AbstractAsyncContextManager[Path]:
        self._folder.mkdir(0o700, exist_ok=True)
        return files.temporary_directory(self._folder)

    async def _record(self, request: Request[AsyncIterator[bytes]], command: list[str]) -> None:
        """The entry is on disk first, since the command may end this node."""
        log = AuditExtension.of(self._context.node).log
        if log is not None:
            caller = request.caller.name if request.caller else self._context.members.name_of(request.sender)
            typed = files.sendable(shlex.join(command))
            log.add("command.started", {"caller": caller, "member": request.sender, "command": typed})
            if not await log.flush():
                raise _NotStarted("cannot write its audit log: see `gossamer doctor` there")

    @asynccontextmanager
    async def _started(self, command: list[str], directory: Path, caller: NodeId) -> AsyncIterator[ProcessTree]:
        variables = {**os.environ, "PWD": str(directory)}
        tree = await ProcessTree.start(
            *command, linger_s=LINGER_S, cwd=directory, env=variables, stdin=DEVNULL, stdout=PIPE, stderr=PIPE
        )
        self._callers[tree] = caller
        self._end_forbidden()  # the upload may have taken long
        try:
            yield tree
        finally:
            del self._callers[tree]
            # asyncio reports the end of a process only after that of its pipes, so those have to be read.
            await finished(asyncio.gather(tree.end(), _discard_output(tree.process)))


async def _receive(items: AsyncIterator[bytes], directory: Path) -> None:
    with closing(Receiver(directory)) as receiver:
        async for item in items:
            await receiver.take(protocol.decode(item))
        receiver.require_complete()


def _explain_start(program: str, directory: Path, reason: str) -> str:
    text = f"cannot run {program}: {reason}"
    if not (directory / program).is_file():
        return f"{text}. Install it there, or pass a script to --send"
    if "/" not in program:
        return f"{text}. For the file that you have sent, write ./{program}"
    return f"{text}. A script needs `chmod +x`, Unix line ends, and a first line such as #!/bin/sh"


async def _output_of(process: asyncio.subprocess.Process) -> AsyncGenerator[Output]:
    """The command waits while the caller is behind."""
    assert process.stdout is not None and process.stderr is not None
    pipes: dict[StreamName, asyncio.StreamReader] = {"stdout": process.stdout, "stderr": process.stderr}

    def read(name: StreamName) -> asyncio.Task[bytes]:
        return start_later(pipes[name].read(protocol.PART_BYTES), f"{name} of a command")

    reads = {name: read(name) for name in pipes}
    try:
        while reads:
            await asyncio.wait(reads.values(), return_when=asyncio.FIRST_COMPLETED)
            for name in [name for name, task in reads.items() if task.done()]:
                if content := reads.pop(name).result():
                    yield Output(name, content)
                    reads[name] = read(name)
    finally:
        await cancel_and_wait(reads.values())


async def _discard_output(process: asyncio.subprocess.Process) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(PIPES_END_S), aclosing(_output_of(process)) as output:
            async for _ in output:
                pass


async def _results(run: Run, directory: Path, given: Mapping[str, Source], status: int) -> AsyncGenerator[Frame]:
    """Yield the files that the caller wants, and the ``Exit``."""
    unmatched: list[str] = []
    try:
        if run.collect is not None:
            listing, unmatched = await files.in_thread(_matching, directory, [*map(os.fsdecode, run.collect)])
        else:
            listing = Listing() if status else await files.in_thread(_written, directory, given)
        for name in listing.irregular:
            yield Output("stderr", os.fsencode(f"gossamer: {name} is left out, since it is no regular file\n"))
        async with aclosing(files.frames_of(listing.sources.values())) as frames:
            async for frame in frames:
                yield frame
    except (OSError, FileProblem, ValueError) as error:
        yield Exit(status, files.sendable(f"its files cannot be collected: {files.describe(error)}"))
    else:
        yield Exit(status, files.sendable(f"no file matches {unmatched[0]}") if unmatched else "")


def _matching(directory: Path, patterns: list[str]) -> tuple[Listing, list[str]]:
    """Also return the patterns that match nothing."""
    matches = {pattern: sorted(directory.glob(pattern)) for pattern in patterns}
    roots = [(path.relative_to(directory).as_posix(), path) for paths in matches.values() for path in paths]
    return files.list_files(roots), [pattern for pattern, paths in matches.items() if not paths]


def _written(directory: Path, given: Mapping[str, Source]) -> Listing:
    listing = files.list_files([(".", directory)])
    for name, before in given.items():
        if name in listing.sources and listing.sources[name].version == before.version:
            del listing.sources[name]
    return listing
