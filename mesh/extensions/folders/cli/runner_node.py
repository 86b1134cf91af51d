"""The child process of ``gossamer run --folder``: a node that runs one version of the code, and fetches the next."""

import asyncio
import traceback
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from gossamer.mesh.agent_types import Agent
from gossamer.mesh.base.errors import MeshError, StorageFault
from gossamer.mesh.cli.commands.nodes import read_options
from gossamer.mesh.cli.input.modules import file_of
from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.cli.process.plugin import Plugin
from gossamer.mesh.cli.process.up import main, with_invitation
from gossamer.mesh.cli.process.up_options import UpOptions, as_paired_member
from gossamer.mesh.control.errors import ControlError, SecretChanged
from gossamer.mesh.extensions.agents.cli.program import agents_in
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.blobs.extension import BlobsExtension
from gossamer.mesh.extensions.folders.catalog import RETRY_S_MAX
from gossamer.mesh.extensions.folders.cli.runner_files import Assignment, Member, Report, RunnerFiles
from gossamer.mesh.extensions.folders.errors import FolderError
from gossamer.mesh.extensions.folders.extension import FoldersExtension
from gossamer.mesh.extensions.folders.head import Head
from gossamer.mesh.extensions.folders.pull import UNAVAILABLE, Pull, explain
from gossamer.mesh.extensions.folders.runners import Runner
from gossamer.mesh.node import Node
from gossamer.mesh.trust.policy import Need
from gossamer.transport.base import Timer
from gossamer.transport.identity import NodeId
from gossamer.transport.system.tied_processes import ParentProcess

PUSH_CODE = Need(None, "push code", role="admin")
ERROR_CHARS_MAX = 1000  # the runner's own log has the whole traceback


def run_node(file: Path, folder: str, given: Mapping[str, Any], assignment: Assignment) -> None:
    supervisor = ParentProcess()
    files = RunnerFiles(Path(assignment.member.data), folder)
    directory = None if assignment.head is None else files.directory(assignment.head).resolve()
    try:
        agents = () if directory is None else _agents_in(file, directory)
        options = _as_member(read_options(**given), assignment.member)
        plugin = RunnerPlugin(file, folder, assignment, supervisor)
        main(replace(options, agents=agents, plugins=(*options.plugins, plugin)))
    except SecretChanged:
        raise  # the version has not failed
    except (Exception, SystemExit) as failed:
        _send(supervisor, Report(error=_describe(failed, directory)))
        raise


def _send(supervisor: ParentProcess, report: Report) -> None:
    supervisor.send(msgspec.json.encode(report))


def _as_member(options: UpOptions, member: Member) -> UpOptions:
    if member.is_paired and options.paired is None:
        options = as_paired_member(options)
    if options.paired is not None:
        options.paired.check_directory(Path(member.data))  # the machine may have been paired anew since
    return replace(with_invitation(options), name=member.name, mesh=member.mesh, data=Path(member.data))


def _agents_in(file: Path, directory: Path) -> tuple[Agent, ...]:
    if file_of(file, directory) is None:
        raise ControlError(f"the folder has no Python file {file}")
    return agents_in(file, directory)


def _describe(failed: BaseException, directory: Path | None) -> str:
    """Describe an error in one line for the user who pushed, with its innermost location in the pushed code."""
    text = failed.text if isinstance(failed, ControlError) else f"{type(failed).__name__}: {failed}"
    if isinstance(failed, SyntaxError):
        return _shorten(text)  # the text already has the location
    for frame in reversed(traceback.extract_tb(failed.__traceback__)):
        if directory is not None and Path(frame.filename).is_relative_to(directory):
            text += f" ({Path(frame.filename).relative_to(directory)}, line {frame.lineno})"
            break
    return _shorten(text)


def _shorten(text: str) -> str:
    return text[:ERROR_CHARS_MAX].encode(errors="replace").decode()


class RunnerPlugin(Plugin):
    """Follows the folder, and answers the pushes that need no restart."""

    def __init__(self, file: Path, folder: str, assignment: Assignment, supervisor: ParentProcess) -> None:
        self._file = file
        self._folder = folder
        self._head = assignment.head
        self._failure = assignment.failure
        self._supervisor = supervisor
        self._files = RunnerFiles(Path(assignment.member.data), folder)
        self._runner = (
            Runner(folder, None) if self._head is None else Runner(folder, self._head.version, self._head.stamp)
        )
        self._last_complaint = ""
        self._tasks: list[Timer] = []

    def prepare_node(self, node: Node) -> None:
        self._folders = FoldersExtension.of(node)
        self._folders.runner = self._runner
        self._agents = AgentsExtension.of(node)
        self._announce_version(None if self._failure is None else self._failure.head)

    def _announce_version(self, failed: Head | None) -> None:
        """Publish the version that runs. ``failed`` is the latest push, if this node could not load it."""
        if self._head is not None:
            is_outdated = failed is not None and not self._runs_files_of(failed)
            with suppress(MeshError, StorageFault):  # the directory repeats a write that has failed
                self._agents.set_folder_version(self._head.label, is_outdated=is_outdated)

    def on_ready(self, node: Node, data: Path) -> None:
        spawn = self._folders.context.spawn
        _send(self._supervisor, Report(is_ready=True))
        if self._head is not None:
            self._tasks.append(spawn(self._confirm_start(node, self._head), "start of a folder's agents"))
        elif self._failure is None:
            complain(f"waiting for the folder {self._folder!r}", f"to send it: gossamer folder push {self._folder} DIR")
        self._tasks.append(spawn(self._follow(), "runner of a folder"))

    def on_stopping(self) -> None:
        # A report at this point would undo a `gossamer leave`.
        for task in self._tasks:
            task.cancel()

    async def _confirm_start(self, node: Node, head: Head) -> None:
        """Wait for the agents to start. There is no timeout, since the node accepts further pushes meanwhile."""
        for agent in [*AgentsExtension.of(node).host.runners.values()]:
            error = await agent.wait_for_start()
            # A good version repeats its warm-up as usual: after a reboot, its database may start later than it does.
            if error is not None and head != self._files.last_good():
                _send(self._supervisor, Report(error=_shorten(error)))
                return
        try:
            self._files.mark_good(head)
        except OSError as failed:
            _send(self._supervisor, Report(error=_shorten(explain(head, failed))))
            return
        complain(f"running {self._file} from {head.label}")
        self._runner.confirm_start()
        await self._prune()

    async def _prune(self) -> None:
        wanted = (self._head, self._folders.catalog.get(self._folder))
        await self._folders.context.offload(partial(self._files.prune, wanted))

    async def _follow(self) -> None:
        catalog = self._folders.catalog
        answered = None
        backoff = catalog.new_backoff()
        while True:
            head = await catalog.wait_for_push(self._folder, other_than=answered)
            if not self._folders.context.rights.allows(NodeId(head.author), PUSH_CODE) and head != self._head:
                self._refuse(head, f"only an administrator's push runs, and {head.author_name} lacks the role admin")
                await catalog.pause(RETRY_S_MAX)  # its invitation may still be on the way to this node
                continue
            try:
                await self._handle(head)
            except FolderError as failed:
                self._fail(head, str(failed))
            except (*UNAVAILABLE, OSError, StorageFault) as failed:
                if catalog.get(self._folder) == head:
                    # Keepers that are runners too return in a moment, so only a failed write is an outcome.
                    if isinstance(failed, StorageFault):
                        self._fail(head, str(failed))
                    elif isinstance(failed, OSError):
                        self._fail(head, explain(head, failed))
                    else:
                        self._complain(explain(head, failed))
                    await catalog.pause(backoff.next_s())
                continue
            answered = head
            backoff.reset()

    async def _handle(self, head: Head) -> None:
        await self._prune()
        if self._failure is not None and head == self._failure.head and head != self._head:
            self._runner.report(head, self._failure.error)
        elif self._runs_files_of(head) and not self._runner.must_restart_for(head):
            self._announce_version(None)
            self._runner.report(head, None)
        else:
            # The next process would otherwise find an older head on disk, and return to that version.
            await self._folders.catalog.save()
            if not self._runs_files_of(head):
                await self._fetch(head)
            # This node may be the one that pushes, and has to finish that first.
            async with self._folders.pushing(self._folder):
                if self._folders.catalog.get(self._folder) == head:
                    BlobsExtension.of(self._folders.context.node).is_restarting = True
                    _send(self._supervisor, Report(fetched=head))
                    await asyncio.Future()  # until the stop: the next process deals with further pushes

    def _runs_files_of(self, head: Head) -> bool:
        return self._head is not None and head.tree == self._head.tree

    async def _fetch(self, head: Head) -> None:
        directory = self._files.directory(head)
        earlier = None if self._head is None else self._files.directory(self._head)
        async for event in Pull(self._folders, head, directory, earlier).run():
            if event.get("kept"):
                raise FolderError(f"{min(event['kept'])} was changed in {directory}. Remove it, and push again")

    def _fail(self, head: Head, error: str) -> None:
        self._announce_version(head)
        self._refuse(head, error)

    def _refuse(self, head: Head, error: str) -> None:
        self._runner.report(head, _shorten(error))
        self._complain(f"{head.label} is not loaded: {error}")

    def _complain(self, text: str) -> None:
        if text != self._last_complaint:
            self._last_complaint = text
            complain(text)
