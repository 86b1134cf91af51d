"""``gossamer run FILE --folder NAME``: decides which version the node's process runs, and when it restarts.

Each version gets a new process, so nothing of the old code remains, also in process pools. Some node always runs, if
need be without agents, since only a node can receive the push that repairs a failure.
"""

import asyncio
import gc
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec

from gossamer.mesh.cli.commands.nodes import read_options
from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.cli.process.check import check
from gossamer.mesh.cli.process.stopping import LINGER_S
from gossamer.mesh.cli.process.up import secret_file_of, with_invitation
from gossamer.mesh.cli.process.up_options import UpOptions, as_paired_member, candidates, in_machine_mesh, with_pairing
from gossamer.mesh.control.errors import ControlError, Misused, SecretChanged
from gossamer.mesh.control.machine.connection import is_running
from gossamer.mesh.core.stored_members import is_invited
from gossamer.mesh.extensions.agents.cli.reload import Supervisor
from gossamer.mesh.extensions.folders.cli.commands import check_folder_name
from gossamer.mesh.extensions.folders.cli.runner_files import (
    ASSIGNMENT_VARIABLE,
    Assignment,
    Failure,
    Member,
    Report,
    RunnerFiles,
)
from gossamer.mesh.extensions.folders.cli.runner_node import run_node
from gossamer.transport.system.files import folder_lock
from gossamer.transport.system.private_files import make_private_folder
from gossamer.transport.system.tied_processes import TiedProcess

LOAD_S = 120.0  # guess: for imports. The node is offline meanwhile, so a hanging one must not last
PAUSES_S = (0.0, 5.0, 15.0, 60.0, 300.0)  # before the good version is started again, by the failures in a row
STABLE_S = 60.0  # a process that lasts this long resets the failure count


def run(file: Path, folder: str, given: Mapping[str, Any], arguments: Sequence[str], is_checked: bool) -> int:
    """``given`` has the options of ``up``, and ``arguments`` repeat this command. Returns the exit code."""
    if (assignment := Assignment.take()) is not None:
        run_node(file, folder, given, assignment)
        return 0
    check_folder_name(folder)
    if file.anchor or ".." in file.parts:
        raise Misused(f"FILE must be a path inside the folder, got {file}", f"write it as {file.name}")
    if file.suffix == ".toml":
        raise Misused("--folder cannot run a crew", "give a Python file that defines or imports all agents")
    typed = read_options(**given)
    gc.enable()
    options = _choose_node(typed, folder)
    if is_checked:
        _require_admission(options, next(candidates(with_pairing(options)))[1])
        check(options)
        return 0
    with ExitStack() as held:
        member = _claim(options, folder, held)
        if member is None and options.data != typed.data:
            member = _claim(as_paired_member(typed), folder, held)  # the machine's node is a runner that restarts
        if member is None:
            raise ControlError("a node is already running with that data directory", "use another NAME, or --data")
        return asyncio.run(FolderSupervisor(arguments, options.grace_s, folder, member).run())


def _choose_node(typed: UpOptions, folder: str) -> UpOptions:
    """A runner that has only run beside the machine's node stays there, whichever starts first after a reboot."""
    options = in_machine_mesh(typed)
    if options.data is None or typed.data is not None or typed.name is not None:
        return options
    if RunnerFiles(options.data, folder).root.exists():
        return options
    with suppress(Misused):  # a mesh with invitations has no paired members
        further = as_paired_member(typed)
        name, data = next(candidates(_named_for(further, folder)))
        if data.exists():
            remedy = f"start it with `gossamer up`. To run the folder in that node, add --data {options.data}"
            complain(f"continuing as {name}, while this machine's node is stopped", remedy)
            return further
    return options


def _named_for(options: UpOptions, folder: str) -> UpOptions:
    """With a name of its own, a paired runner finds its last version, whichever other members start before it."""
    if options.paired is None:
        return options
    return replace(options, beside=options.paired.member_name(f"run-{folder[:12].replace('.', '-')}"))


def _claim(options: UpOptions, folder: str, held: ExitStack) -> Member | None:
    """Choose a free data directory, and keep other runners out of it, also between two of its processes."""
    options = _named_for(with_pairing(with_invitation(options)), folder)
    for name, data in candidates(options):
        if not is_running(data):
            _require_admission(options, data)
            make_private_folder(data)
            with suppress(BlockingIOError):
                held.enter_context(folder_lock(data))
                return Member(name, options.mesh, str(data), is_paired=options.paired is not None)
    return None


def _require_admission(options: UpOptions, data: Path) -> None:
    if options.invite is None and secret_file_of(options, data) is None and not is_invited(data):
        raise Misused(
            "--folder runs the code that members push, so it needs a mesh with a secret or invitations",
            "pair this machine with `gossamer up --pair CODE`, or give --secret-file or --invite",
        )


class FolderSupervisor(Supervisor):
    """Starts each fetched version, and returns to the last good one if that fails."""

    def __init__(self, arguments: Sequence[str], grace_s: float, folder: str, member: Member) -> None:
        super().__init__(arguments, grace_s)
        self._member = member
        self._files = RunnerFiles(Path(member.data), folder)
        self._head = self._files.last_good()  # what the current or next process runs
        self._failure: Failure | None = None
        self._failures = 0  # consecutive failures of the good version
        self._pause_s: float | None = None  # how long a process without agents runs
        self._process: TiedProcess

    async def start(self, arguments: Sequence[str], environment: dict[str, str]) -> TiedProcess:
        assignment = Assignment(self._member, self._head, self._failure)
        environment[ASSIGNMENT_VARIABLE] = msgspec.json.encode(assignment).decode()
        # -P: a module in the current directory must not take the place of a pushed one.
        self._process = await TiedProcess.start(sys.executable, "-P", *arguments, env=environment)
        return self._process

    async def wait_for_restart(self, process: asyncio.subprocess.Process) -> bool:
        if (error := await self._wait_until_ready(process)) is not None:
            return self._recover(error)
        self.report_ready()
        loop = asyncio.get_running_loop()
        began = loop.time()
        try:
            report = await self._next_report(self._pause_s if self._head is None else None)
        except TimeoutError:
            self._head = self._files.last_good()
            return True
        if report.fetched is not None:
            complain(f"{report.fetched.author_name} has pushed {report.fetched.label}; restarting")
            self._head = report.fetched
            self._failure = None
            self._failures = 0
            return True
        if report.error is None and await process.wait() in (0, SecretChanged.exit_code):
            return False  # it was stopped on purpose, as by `gossamer leave`
        if loop.time() - began > STABLE_S:
            self._failures = 0
        return self._recover(report.error or _describe_exit(process))

    async def _wait_until_ready(self, process: asyncio.subprocess.Process) -> str | None:
        """Returns the error if the node does not start."""
        try:
            report = await self._next_report(None if self._head is None else LOAD_S)
        except TimeoutError:
            self._process.kill()
            return f"the node has not started within {LOAD_S:g} s"
        if report.is_ready:
            return None
        with suppress(TimeoutError):
            await asyncio.wait_for(process.wait(), LINGER_S)  # it prints its traceback; its threads may keep it alive
        return report.error or _describe_exit(process)

    async def _next_report(self, timeout_s: float | None) -> Report:
        """Return the node's next report, or an empty one if its process has ended."""
        async with asyncio.timeout(timeout_s):
            line = await self._process.receive()
        return msgspec.json.decode(line, type=Report) if line else Report()

    def _recover(self, error: str) -> bool:
        """Choose what runs after a failure. Returns False if the node fails even without pushed code."""
        failed = self._head
        good = self._files.last_good()
        if failed is None:
            return False
        if self._failure is None or failed != good:
            self._failure = Failure(failed, error)
        if failed != good:
            self._head = good
            remedy = "waiting for the next push" if good is None else f"returning to {good.label}"
        else:
            self._pause_s = PAUSES_S[min(self._failures, len(PAUSES_S) - 1)]
            self._failures += 1
            self._head = None if self._pause_s else good
            remedy = f"starting it again in {self._pause_s:g} s" if self._pause_s else "starting it again"
        complain(f"{failed.label} failed: {error}", remedy)
        return True

    def exit_code(self, process: asyncio.subprocess.Process) -> int:
        # A service manager restarts only what has failed.
        code = process.returncode or 0
        return 128 - code if code < 0 and not self.over.is_set() else max(0, code)


def _describe_exit(process: asyncio.subprocess.Process) -> str:
    code = process.returncode or 0
    return f"the process was killed by signal {-code}" if code < 0 else f"the process ended with exit code {code}"
